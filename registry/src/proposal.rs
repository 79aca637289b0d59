//! Proposals: changes of definitions that wait for another person, and the projects that accept none because
//! they are managed by files.
//!
//! A proposal keeps its files and the changes that they made when it was created. An approval plans the files again,
//! and applies them only if the changes are the same. So it neither undoes what others have changed meanwhile, nor
//! fails because of changes to other objects.

use super::{
    apply::ChangeSummary,
    command::BreakingChanges,
    definition::DefinitionFile,
    plan::{OmittedObjects, RegistryChange, RegistryPlan},
    rules::{PresentRules, Rules},
    state::Registry,
};
use proto::{
    id::{Revision, TokenId},
    name::Name,
    reason::{ErrorReason, RequestError},
    state_machine::encode_entry,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Each process keeps all proposals in memory. One project cannot use up the space of all.
const MAX_OPEN_BYTES: u64 = 16 << 20;
const MAX_OPEN_BYTES_PER_PROJECT: u64 = 2 << 20;
const MAX_OPEN_PER_PROJECT: usize = 20;
const MAX_CLOSED: usize = 100;
const MAX_CLOSED_BYTES: u64 = 4 << 20;
/// The limit of a reason, a comment, and the location of a project's files.
const MAX_TEXT_CHARACTERS: usize = 1_000;

/// A proposed change of one project.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProposedChange {
    pub project: Name,
    pub reason: String,
    pub author: Person,
    pub files: Vec<ProposedFile>,
    pub omitted_objects: OmittedObjects,
    /// What the files changed when they were proposed.
    pub changes: Vec<RegistryChange>,
}

/// A definition file as its author wrote it, with its comments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProposedFile {
    pub name: String,
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Person {
    pub name: String,
    /// The access token, or a hash of the subject of an OIDC token. `None` in a cluster without access
    /// control, which cannot tell people apart.
    pub token: Option<TokenId>,
}

/// A stored proposal. Its id is the revision that created it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Proposal {
    pub change: ProposedChange,
    pub created_at_millis: u64,
    /// `None` while it is open.
    pub review: Option<Review>,
    /// The stored size of `change`.
    bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Review {
    pub is_approved: bool,
    pub reviewer: Person,
    pub comment: String,
    pub at_millis: u64,
    pub revision: Revision,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ReviewDecision {
    /// With the parsed files of the proposal: the state machine parses no YAML.
    Approve {
        definitions: Vec<DefinitionFile>,
        breaking_changes: BreakingChanges,
    },
    Reject,
}

impl Person {
    /// Whether both are known to be the same.
    pub fn is_same(&self, other: &Self) -> bool {
        self.token.is_some() && self.token == other.token
    }
}

impl Registry {
    /// Where the files of a project are, if it is managed by files.
    pub fn files_of_project(&self, project: &str) -> Option<&str> {
        self.project_files.get(&self.project(project)?).map(String::as_str)
    }

    /// Refuses a change that does not come from the files of a project that is managed by them.
    pub fn check_not_managed_by_files(&self, project: &str) -> Result<(), RequestError> {
        let Some(files) = self.files_of_project(project) else {
            return Ok(());
        };
        let message = format!(
            "project {project} is managed by files; change them in {files}, and apply them with `atoll apply`"
        );
        Err(RequestError::new(ErrorReason::ManagedByFiles, message))
    }

    /// The open proposal of the same author with the same files and changes.
    pub fn find_equal_proposal(&self, change: &ProposedChange) -> Option<Revision> {
        let mut proposals = self.proposals.iter();
        proposals
            .find(|(_, proposal)| proposal.review.is_none() && proposal.change == *change)
            .map(|(id, _)| *id)
    }

    /// Returns the plan of an approval and the registry after it, or why it is impossible.
    pub fn draft_approval(
        &self,
        id: Revision,
        reviewer: &Person,
        definitions: &[DefinitionFile],
    ) -> Result<(RegistryPlan, Self), RequestError> {
        self.draft_approval_by(&PresentRules, id, reviewer, definitions)
    }

    fn draft_approval_by(
        &self,
        rules: &'static dyn Rules,
        id: Revision,
        reviewer: &Person,
        definitions: &[DefinitionFile],
    ) -> Result<(RegistryPlan, Self), RequestError> {
        let change = &self.open_proposal(id)?.change;
        self.check_not_restoring()?;
        self.check_not_managed_by_files(change.project.as_str())?;
        let (plan, next) = self.draft_by(rules, definitions, change.omitted_objects);
        if !plan.is_possible() || plan.changes != change.changes {
            let new_change = plan.changes.iter().find(|planned| !change.changes.contains(planned));
            let difference = match (plan.refusals.first(), new_change) {
                (Some(refusal), _) => format!("its files are refused now ({refusal})"),
                (None, Some(new_change)) => format!("its files would now {new_change}"),
                (None, None) => "some or all of its changes were made already".to_owned(),
            };
            let message = format!(
                "definitions have changed since proposal {id} was made, and {difference}; reject it, and propose the \
                 change again if it is still needed"
            );
            return Err(RequestError::new(ErrorReason::RevisionChanged, message));
        }
        if reviewer.is_same(&change.author) {
            let message = format!("proposal {id} is your own; ask somebody else to approve it");
            return Err(RequestError::new(ErrorReason::Forbidden, message));
        }
        Ok((plan, next))
    }

    pub(super) fn create_proposal(
        &mut self,
        change: ProposedChange,
        at_millis: u64,
    ) -> Result<Vec<String>, RequestError> {
        self.check_not_restoring()?;
        self.check_not_managed_by_files(change.project.as_str())?;
        check_length("reason", &change.reason)?;
        if self.find_equal_proposal(&change).is_some() {
            return Ok(Vec::new());
        }
        let bytes = encode_entry(&change).len() as u64;
        self.check_space_for_proposal(&change.project, bytes)?;
        let id = Revision(self.revision.0 + 1);
        let description = format!("create proposal {id} in project {}", change.project);
        let proposal = Proposal { change, created_at_millis: at_millis, review: None, bytes };
        self.proposals.insert(id, Arc::new(proposal));
        Ok(vec![description])
    }

    pub(super) fn review_proposal(
        &mut self,
        rules: &'static dyn Rules,
        id: Revision,
        decision: ReviewDecision,
        reviewer: Person,
        comment: String,
        at_millis: u64,
    ) -> Result<ChangeSummary, Vec<RequestError>> {
        let refuse = |error| vec![error];
        check_length("comment", &comment).map_err(refuse)?;
        let is_approved = decision != ReviewDecision::Reject;
        let summary = match decision {
            ReviewDecision::Approve { definitions, breaking_changes } => {
                let (plan, mut next) =
                    self.draft_approval_by(rules, id, &reviewer, &definitions).map_err(refuse)?;
                next.keep_removed_views(self, at_millis);
                self.apply_plan(plan, next, breaking_changes)?
            }
            ReviewDecision::Reject => {
                let project = &self.open_proposal(id).map_err(refuse)?.change.project;
                (vec![format!("reject proposal {id} in project {project}")], None)
            }
        };
        let revision = Revision(self.revision.0 + 1);
        let proposal = self.proposals.get_mut(&id).expect("both decisions have found it");
        Arc::make_mut(proposal).review =
            Some(Review { is_approved, reviewer, comment, at_millis, revision });
        self.drop_old_proposals();
        Ok(summary)
    }

    pub(super) fn manage_project(
        &mut self,
        project: &Name,
        files: Option<String>,
    ) -> Result<Vec<String>, RequestError> {
        let id = self.known_project(project)?;
        if self.project_files.get(&id) == files.as_ref() {
            return Ok(Vec::new());
        }
        let Some(files) = files else {
            self.project_files.remove(&id);
            return Ok(vec![format!("project {project} is no longer managed by files")]);
        };
        check_length("files", &files)?;
        let description = format!("project {project} is managed by the files in {files}");
        self.project_files.insert(id, files);
        Ok(vec![description])
    }

    fn open_proposal(&self, id: Revision) -> Result<&Proposal, RequestError> {
        let proposal = self.proposals.get(&id).ok_or_else(|| unknown_proposal_error(id))?;
        let Some(review) = &proposal.review else {
            return Ok(proposal);
        };
        let verb = if review.is_approved { "approved" } else { "rejected" };
        let message = format!("proposal {id} is closed: {} has {verb} it", review.reviewer.name);
        Err(RequestError::new(ErrorReason::RevisionChanged, message))
    }

    fn check_space_for_proposal(&self, project: &Name, bytes: u64) -> Result<(), RequestError> {
        let open = || self.proposals.values().filter(|proposal| proposal.review.is_none());
        let of_project = || open().filter(|proposal| proposal.change.project == *project);
        let problem = if of_project().count() >= MAX_OPEN_PER_PROJECT {
            format!("project {project} has {MAX_OPEN_PER_PROJECT} open proposals")
        } else if of_project().map(|proposal| proposal.bytes).sum::<u64>() + bytes
            > MAX_OPEN_BYTES_PER_PROJECT
        {
            format!("the open proposals of a project may take {MAX_OPEN_BYTES_PER_PROJECT} bytes")
        } else if open().map(|proposal| proposal.bytes).sum::<u64>() + bytes > MAX_OPEN_BYTES {
            format!("the open proposals of the cluster may take {MAX_OPEN_BYTES} bytes")
        } else {
            return Ok(());
        };
        let message =
            format!("{problem}; approve or reject some, which `atoll proposal list` shows");
        Err(RequestError::new(ErrorReason::TooLarge, message))
    }

    /// Keeps the proposals that were closed last. The newest always fits, since it was open.
    fn drop_old_proposals(&mut self) {
        let closed = self.proposals.iter().filter_map(|(id, proposal)| {
            Some((std::cmp::Reverse(proposal.review.as_ref()?.revision), *id, proposal.bytes))
        });
        let mut closed: Vec<_> = closed.into_iter().collect();
        closed.sort_unstable();
        let mut total_bytes = 0;
        for (index, (_, id, bytes)) in closed.into_iter().enumerate() {
            total_bytes += bytes;
            if index >= MAX_CLOSED || total_bytes > MAX_CLOSED_BYTES {
                self.proposals.remove(&id);
            }
        }
    }
}

pub fn unknown_proposal_error(id: Revision) -> RequestError {
    let message = format!("there is no proposal {id}; `atoll proposal list` shows all");
    RequestError::for_field(ErrorReason::UnknownProposal, "id", message)
}

fn check_length(field: &str, text: &str) -> Result<(), RequestError> {
    let characters = text.chars().count();
    if characters <= MAX_TEXT_CHARACTERS {
        return Ok(());
    }
    let message =
        format!("{field} has {characters} characters; shorten it to {MAX_TEXT_CHARACTERS}");
    Err(RequestError::for_field(ErrorReason::TooLarge, field, message))
}
