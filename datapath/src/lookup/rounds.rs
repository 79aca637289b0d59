//! Runs the rounds of a lookup: it plans and fetches the views whose keys the caller gave, then
//! those whose keys are features of the first round, and so on.
//!
//! The result equals that of several lookups by hand. Each round has the caller's token and
//! staleness limit. The rounds read at different moments, so they do not form a snapshot.

use super::{
    EntityGroup, FeatureSelection, LookupProfile,
    assemble::{Assembler, GroupRows, ServedColumn},
    fetch::{self, FetchRequest, FetchResponse, ReplicaReader},
    log::LoggedKeys,
    plan::{LookupPlan, RoundPlan},
    replicas::merge_fetch_responses,
    staging::StagedRows,
};
use crate::{
    admission::LookupMemory,
    deadline::Deadline,
    error::{ApiError, guard},
    trace::TraceContext,
};
use proto::{environment::Clock, time::EventTime};
use registry::Catalog;
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
    time::Duration,
};
use wire::packed;

/// Reads the stored rows of one lookup.
pub(super) struct RoundReader<'a> {
    pub replicas: &'a dyn ReplicaReader,
    pub clock: &'a dyn Clock,
    pub catalog: &'a Catalog,
    pub selection: &'a FeatureSelection,
    pub request: &'a packed::LookupRequest,
    pub plan: &'a LookupPlan<'a>,
    pub memory: &'a LookupMemory,
    /// When the lookup began. Windows, decay, TTLs and `now()` all use this one time, as they use
    /// the example's time in a training set.
    pub time: EventTime,
    pub deadline: Deadline,
    pub trace: Option<TraceContext>,
    /// Collects the keys of all rounds, if the lookup is logged.
    pub logged_keys: Option<Vec<LoggedKeys>>,
    pub profile: LookupProfile,
}

impl<'a> RoundReader<'a> {
    /// Reads all rounds. Returns the assembler that holds their rows, and the rest of the replicas'
    /// responses, merged into one.
    pub async fn read_all(
        &mut self,
        started_micros: u64,
        age_sample: Option<usize>,
        request_rows: Vec<StagedRows>,
    ) -> Result<(Assembler<'a>, FetchResponse), ApiError> {
        let (groups, mut response) = self.read(0, BTreeMap::new(), started_micros).await?;
        let mut assembler = Assembler::new(
            self.catalog,
            self.selection,
            self.plan,
            self.request,
            self.time,
            age_sample,
        );
        assembler.add_groups(0, groups)?;
        assembler.add_request_features(request_rows)?;
        for (round, groups) in self.selection.rounds.iter().enumerate().skip(1) {
            let started_micros = self.clock.now().monotonic_micros();
            let readers = self.selection.groups[groups.clone()].iter();
            let suppliers: BTreeSet<_> = readers.flat_map(EntityGroup::key_features).collect();
            let mut computed = BTreeMap::new();
            for index in &suppliers {
                if let Some(program) = self.selection.key_programs.get(index) {
                    computed.insert(*index, guard(|| assembler.compute_key(program, self.memory))?);
                }
            }
            let read_key = |index: usize| match computed.get(&index) {
                Some(key) => (index, key.as_column()),
                None => (index, assembler.read_column(self.selection.read_column(index))),
            };
            let key_columns = suppliers.into_iter().map(read_key).collect();
            let (rows, later_response) = self.read(round, key_columns, started_micros).await?;
            assembler.add_groups(groups.start, rows)?;
            response = merge_fetch_responses(vec![response, later_response]);
        }
        Ok((assembler, response))
    }

    /// Plans and fetches one round.
    async fn read(
        &mut self,
        round: usize,
        key_columns: BTreeMap<usize, ServedColumn<'_>>,
        started_micros: u64,
    ) -> Result<(Vec<GroupRows>, FetchResponse), ApiError> {
        let selection = self.selection;
        let groups = selection.rounds[round].clone();
        let sharding = self.catalog.sharding()?;
        let mut plan =
            guard(|| RoundPlan::new(selection, self.plan, groups, &key_columns, sharding))?;
        let plan_ended = self.clock.now().monotonic_micros();
        let request = Arc::new(self.new_fetch_request(round, &mut plan, plan_ended));
        self.memory.add(request.planned_bytes())?;
        let response = self.replicas.request(Arc::clone(&request)).await;
        self.memory.check()?;
        let mut response = response?;
        let fetch_ended = self.clock.now().monotonic_micros();
        for (shard, error) in &response.failed_shards {
            tracing::debug!(%shard, reason = %error.reason, "the rows of a shard could not be read: {error}");
        }

        let profile = &mut self.profile;
        for mut attempt in response.attempts.drain(..) {
            attempt.sent_after_micros += profile.fetch_micros;
            profile.attempts.push(attempt);
        }
        profile.round_count += 1;
        profile.shard_count += request.shards.len();
        profile.key_count += request.groups.iter().map(|group| group.keys.len()).sum::<usize>();
        profile.view_count += request.groups.iter().map(|group| group.views.len()).sum::<usize>();
        profile.plan_micros += plan_ended.saturating_sub(started_micros);
        profile.fetch_micros += fetch_ended.saturating_sub(plan_ended);

        if let Some(logged_keys) = &mut self.logged_keys {
            logged_keys.extend(plan.list_logged_keys(self.plan, &request.groups));
        }
        let rows = fetch::validate_rows(mem::take(&mut response.node_rows), &request);
        Ok((plan.complete_rows(selection, rows, self.memory)?, response))
    }

    fn new_fetch_request(
        &self,
        round: usize,
        plan: &mut RoundPlan<'_>,
        now_micros: u64,
    ) -> FetchRequest {
        let mut replacement_ages = Vec::new();
        for (view, complete_at_millis) in &self.selection.complete_at_millis {
            if plan
                .reads
                .iter()
                .flat_map(|read| &read.views)
                .any(|layout| layout.row_set() == *view)
            {
                let age_millis = (self.time.micros() / 1000).saturating_sub(*complete_at_millis);
                replacement_ages.push((*view, Duration::from_millis(age_millis)));
            }
        }
        // Each round leaves an equal share of the time to every later round. Otherwise, one slow
        // shard would use up the deadline, and all rows of the next round would be unavailable.
        let later_rounds = (self.selection.rounds.len() - round - 1) as u64;
        let share_micros = self.deadline.0.saturating_sub(now_micros) / (later_rounds + 1);
        FetchRequest {
            project: self.selection.project,
            revision: self.selection.revision,
            shards: mem::take(&mut plan.shards),
            groups: mem::take(&mut plan.reads),
            time: self.time,
            token: self.request.token.clone(),
            max_staleness: self.request.max_staleness_us.map(Duration::from_micros),
            replacement_ages,
            needs_all_rows: self.request.on_unavailable() == packed::OnUnavailable::Fail,
            deadline: Deadline(self.deadline.0 - later_rounds * share_micros),
            trace: self.trace,
            memory: self.memory.clone(),
        }
    }
}
