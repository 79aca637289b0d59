//! Handles the calls about proposals, and about projects that are managed by files.

use super::{
    RegistryHandler, breaking_changes, omitted_objects, require_in_projects, responses,
    streams::StreamReview,
};
use datapath::error::ApiError;
use gateway::access::{Caller, Permission};
use metadata::registry_client::idempotency_key;
use proto::{id::Revision, name::Name, reason::ErrorReason};
use registry::{
    DefinitionFile, OmittedObjects, Registry, RegistryPlan, RegistryRequest,
    proposal::{
        Person, Proposal, ProposedChange, ProposedFile, ReviewDecision, unknown_proposal_error,
    },
};
use std::sync::Arc;
use wire::v1;

type Result<T> = std::result::Result<T, ApiError>;

impl RegistryHandler {
    pub async fn create_proposal(
        &self,
        caller: &Caller,
        request: v1::CreateProposalRequest,
    ) -> Result<v1::Proposal> {
        let definitions = responses::parse_files(&request.files, &request.project)?;
        require_in_projects(caller, Permission::Propose, &definitions)?;
        let invalid = |message| ApiError::for_field(ErrorReason::InvalidRequest, "files", message);
        let project = definitions.first().map(|file| file.project.clone());
        let project = project
            .filter(|project| definitions.iter().all(|file| file.project == *project))
            .ok_or_else(|| {
                invalid(
                    "a proposal can contain the definition files of only one project; make a \
                     proposal for each project",
                )
            })?;
        let key = idempotency_key(&request.request_id, &request)?;
        if let Some(id) = self.global.find_change(key)? {
            return self.summarize_proposal(id);
        }
        let expected = request.expect_revision.map(Revision);
        self.catalog().registry().check_revision_of_files(expected, &definitions)?;
        let omitted_objects = omitted_objects(request.prune);
        let (plan, ..) = self.plan_definitions(&definitions, omitted_objects, |_| false).await;
        if !plan.is_possible() {
            return Err(responses::refusals_to_error(plan.refusals, &request.files));
        }
        if plan.changes.is_empty() {
            return Err(invalid("the files match the registry, so there is nothing to propose"));
        }
        let files =
            request.files.into_iter().map(|file| ProposedFile { name: file.name, text: file.text });
        let change = ProposedChange {
            project,
            reason: request.reason,
            author: person(caller),
            files: files.collect(),
            omitted_objects,
            changes: plan.changes,
        };
        let command = RegistryRequest::CreateProposal { change: change.clone() };
        let revision = self.global.change(&caller.author(), key, command).await?;
        self.summarize_proposal(
            self.catalog().registry().find_equal_proposal(&change).unwrap_or(revision),
        )
    }

    pub fn list_proposals(
        &self,
        caller: &Caller,
        project: &str,
    ) -> Result<v1::ListProposalsResponse> {
        if !project.is_empty() {
            caller.require_in_project(Permission::See, project)?;
        }
        let catalog = self.catalog();
        let proposals = catalog.registry().proposals.iter().rev();
        let listed = proposals.filter(|(_, proposal)| is_visible(proposal, caller, project));
        Ok(v1::ListProposalsResponse {
            proposals: listed.map(|(id, proposal)| summarize(*id, proposal)).collect(),
        })
    }

    pub fn get_proposal(
        &self,
        caller: &Caller,
        request: &v1::GetProposalRequest,
    ) -> Result<v1::Proposal> {
        let id = Revision(request.id);
        let catalog = self.catalog();
        let registry = catalog.registry();
        let proposal = find(registry, caller, &request.project, id)?;
        let change = &proposal.change;
        let is_open = proposal.review.is_none();
        let of_streams = is_open.then(|| self.review_proposed_streams(change));
        let of_streams = of_streams.and_then(Result::ok).unwrap_or_default();
        let check_approval = || {
            registry.draft_approval(id, &person(caller), &parse(change)?)?;
            of_streams.check(&[])?;
            caller.require_in_project(Permission::Define, change.project.as_str())
        };
        let plan = RegistryPlan {
            base_revision: Revision(id.0 - 1),
            changes: change.changes.clone(),
            unlisted: Vec::new(),
            refusals: Vec::new(),
        };
        let mut plan = responses::plan_response(plan, &[], registry);
        plan.warnings.extend(of_streams.warnings.clone());
        Ok(v1::Proposal {
            files: files_of(change),
            prune: change.omitted_objects == OmittedObjects::Remove,
            plan: Some(plan),
            obstacle: is_open
                .then(check_approval)
                .and_then(Result::err)
                .map_or_default(|error| error.message),
            can_reject: is_open && check_rejection(caller, change).is_ok(),
            ..summarize(id, &proposal)
        })
    }

    pub async fn approve_proposal(
        &self,
        caller: &Caller,
        request: v1::ApproveProposalRequest,
    ) -> Result<v1::Proposal> {
        let id = Revision(request.id);
        let change = &find(self.catalog().registry(), caller, &request.project, id)?.change;
        caller.require_in_project(Permission::Define, change.project.as_str())?;
        let key = idempotency_key(&request.request_id, &request)?;
        self.review_proposed_streams(change)?.check(&files_of(change))?;
        let decision = ReviewDecision::Approve {
            definitions: parse(change)?,
            breaking_changes: breaking_changes(request.break_readers),
        };
        let command = RegistryRequest::ReviewProposal {
            id,
            decision,
            reviewer: person(caller),
            comment: request.comment,
        };
        let author = format!("{}, on proposal {id} of {}", caller.author(), change.author.name);
        self.change(&author, key, command, &files_of(change)).await?;
        self.summarize_proposal(id)
    }

    pub async fn reject_proposal(
        &self,
        caller: &Caller,
        request: v1::RejectProposalRequest,
    ) -> Result<v1::Proposal> {
        let id = Revision(request.id);
        check_rejection(
            caller,
            &find(self.catalog().registry(), caller, &request.project, id)?.change,
        )?;
        let key = idempotency_key(&request.request_id, &request)?;
        let command = RegistryRequest::ReviewProposal {
            id,
            decision: ReviewDecision::Reject,
            reviewer: person(caller),
            comment: request.comment,
        };
        self.global.change(&caller.author(), key, command).await?;
        self.summarize_proposal(id)
    }

    pub async fn manage_project(
        &self,
        caller: &Caller,
        request: v1::ManageProjectRequest,
    ) -> Result<v1::ManageProjectResponse> {
        caller.require_in_project(Permission::Administer, &request.project)?;
        let project = Name::new(&request.project).map_err(|error| {
            ApiError::for_field(ErrorReason::InvalidRequest, "project", error.to_string())
        })?;
        let key = idempotency_key(&request.request_id, &request)?;
        let command = RegistryRequest::ManageProject {
            project,
            files: Some(request.files).filter(|files| !files.is_empty()),
        };
        Ok(v1::ManageProjectResponse {
            revision: self.global.change(&caller.author(), key, command).await?.0,
        })
    }

    fn review_proposed_streams(&self, change: &ProposedChange) -> Result<StreamReview> {
        let catalog = self.catalog();
        let (plan, next) = catalog.registry().draft(&parse(change)?, change.omitted_objects);
        Ok(self.review_streams(catalog.registry(), &next, &plan))
    }

    fn summarize_proposal(&self, id: Revision) -> Result<v1::Proposal> {
        let catalog = self.catalog();
        Ok(summarize(
            id,
            catalog.registry().proposals.get(&id).ok_or_else(|| unknown_proposal_error(id))?,
        ))
    }
}

/// A proposal that the caller may not see is as unknown as one that does not exist.
fn find(
    registry: &Registry,
    caller: &Caller,
    project: &str,
    id: Revision,
) -> Result<Arc<Proposal>> {
    if !project.is_empty() {
        caller.require_in_project(Permission::See, project)?;
    }
    let proposal =
        registry.proposals.get(&id).filter(|proposal| is_visible(proposal, caller, project));
    Ok(proposal.cloned().ok_or_else(|| unknown_proposal_error(id))?)
}

fn is_visible(proposal: &Proposal, caller: &Caller, project: &str) -> bool {
    let name = proposal.change.project.as_str();
    caller.can_see(name) && (project.is_empty() || project == name)
}

fn check_rejection(caller: &Caller, change: &ProposedChange) -> Result<()> {
    let permission = if person(caller).is_same(&change.author) {
        Permission::Propose
    } else {
        Permission::Define
    };
    caller.require_in_project(permission, change.project.as_str())
}

fn person(caller: &Caller) -> Person {
    Person { name: caller.author(), token: caller.token() }
}

fn files_of(change: &ProposedChange) -> Vec<v1::DefinitionFile> {
    change
        .files
        .iter()
        .map(|file| v1::DefinitionFile { name: file.name.clone(), text: file.text.clone() })
        .collect()
}

fn parse(change: &ProposedChange) -> Result<Vec<DefinitionFile>> {
    responses::parse_files(&files_of(change), change.project.as_str())
}

fn summarize(id: Revision, proposal: &Proposal) -> v1::Proposal {
    let change = &proposal.change;
    let open = v1::Proposal {
        id: id.0,
        project: change.project.to_string(),
        reason: change.reason.clone(),
        author: change.author.name.clone(),
        created_at_us: responses::to_micros(proposal.created_at_millis),
        state: "open".into(),
        summary: change.changes.first().map_or_default(|first| first.for_display().to_string()),
        change_count: change.changes.len() as u32,
        ..Default::default()
    };
    let Some(review) = &proposal.review else {
        return open;
    };
    v1::Proposal {
        state: if review.is_approved { "approved" } else { "rejected" }.into(),
        reviewer: review.reviewer.name.clone(),
        reviewed_at_us: Some(responses::to_micros(review.at_millis)),
        review_revision: review.revision.0,
        comment: review.comment.clone(),
        ..open
    }
}
