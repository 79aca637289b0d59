//! Reads one source: opens its topic, and starts and stops the readers of the partitions that belong
//! to this node.

#![allow(
    clippy::disallowed_methods,
    reason = "its timers use the runtime's clock, which tests and the simulator control"
)]

use super::{
    IngestService,
    assignment::{
        PartitionAssignment, SourceReadPlan, StartPosition, assign_partitions, start_position,
    },
    batch::UnservedRows,
    decoder::SourceDecoder,
    first_offsets::find_first_offsets,
    losses::{find_inherited_loss, find_losses, is_stopped_by_loss, limit_to_survivors},
    progress::SourceProgress,
    reader::{PartitionReader, ReaderExit},
};
use crate::topic::{SourceTopic, TopicDescription, TopicLookup};
use anyhow::Context as _;
use datapath::deadline::MonotonicInstant;
use kafka::settings::CredentialsWatch;
use proto::{
    id::{SourceId, SourcePartition},
    injected_bug::InjectedBug,
    time::EventTime,
};
use raft::placement::{
    Placement, PlacementCommand,
    source::{SourceCommand, SourceState},
};
use registry::source::positions::{RecordLoss, TopicFact};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, sleep_until, timeout},
};

/// How often to check whether the topic was recreated, and to fetch its end offsets. Lookups report
/// the age of the last end that was reached.
const TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a source could not be opened.
const OPEN_BACKOFF: Duration = Duration::from_secs(5);
/// How long to wait until the placement shows that a source is stopped.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the search for a source's first offsets, or for its losses, may take.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause after a failure.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The plan of a source; `None` while the region does not read it.
pub type SourcePlanReceiver = watch::Receiver<Option<Arc<SourceReadPlan>>>;

/// Reads a source as long as it has a plan.
pub async fn supervise_source(service: Arc<IngestService>, mut plans: SourcePlanReceiver) {
    loop {
        let Some(plan) = plans.borrow_and_update().clone() else {
            match plans.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        };
        let progress = service.table.source(plan.source.id);
        match SourceSupervisor::open(&service, plan, &progress) {
            Ok(supervisor) => supervisor.run(&mut plans).await,
            Err(error) => {
                service.report_error(&progress, &error.to_string());
                tokio::select! {
                    _ = plans.changed() => {}
                    () = sleep(OPEN_BACKOFF) => {}
                }
            }
        }
    }
}

impl IngestService {
    fn report_error(&self, progress: &SourceProgress, error: &str) {
        let now = self.environment.clock.now().wall_millis();
        if progress.set_error(error, now) {
            tracing::warn!(error, "a source cannot be read; trying again");
        }
    }
}

struct SourceSupervisor {
    service: Arc<IngestService>,
    plan: Arc<SourceReadPlan>,
    progress: Arc<SourceProgress>,
    topic: Arc<dyn SourceTopic>,
    decoder: Arc<SourceDecoder>,
    credentials: CredentialsWatch,
    /// The topic as last seen; `None` before the first response.
    description: Option<TopicDescription>,
    readers: BTreeMap<SourcePartition, RunningReader>,
    tasks: JoinSet<(SourcePartition, ReaderExit)>,
}

#[derive(PartialEq, Eq)]
enum TopicCheck {
    Unchanged,
    Recreated,
}

struct RunningReader {
    assignment: PartitionAssignment,
    stop: watch::Sender<bool>,
    task: AbortHandle,
    /// Another node reads the partition, although this node's placement does not show it yet.
    is_fenced: bool,
}

impl SourceSupervisor {
    fn open(
        service: &Arc<IngestService>,
        plan: Arc<SourceReadPlan>,
        progress: &Arc<SourceProgress>,
    ) -> anyhow::Result<Self> {
        let connector = &service.connector;
        let credentials = CredentialsWatch::start(&connector.settings);
        let decoder = connector.open_decoder(&plan);
        let topic = connector.open_topic(&plan)?;
        let decoder = Arc::new(decoder?);
        let shared = Arc::clone(&topic);
        tokio::spawn(async move { crate::topic::try_to_limit_dead_letters(&*shared).await });
        Ok(Self {
            credentials,
            service: Arc::clone(service),
            progress: Arc::clone(progress),
            topic,
            decoder,
            description: None,
            readers: BTreeMap::new(),
            tasks: JoinSet::new(),
            plan,
        })
    }

    /// Reads until the plan or the credentials change, or the topic is recreated. Then all readers have
    /// ended.
    async fn run(mut self, plans: &mut SourcePlanReceiver) {
        let mut placements = self.service.placements.clone();
        let mut catalogs = self.service.environment.catalogs.clone();
        let mut next_check = Instant::now();
        loop {
            tokio::select! {
                _ = plans.changed() => break,
                _ = placements.changed() => {}
                // The registry says when a stream needs a recovery, and when that has ended.
                Ok(()) = catalogs.changed(), if self.plan.has_events() => {}
                () = sleep_until(next_check) => {
                    // A new consumer has no records and no positions of the old topic.
                    if self.credentials.has_changed() || self.check_topic().await == TopicCheck::Recreated {
                        break;
                    }
                    next_check = Instant::now() + TOPIC_CHECK_INTERVAL;
                }
                Some(ended) = self.tasks.join_next() => {
                    // A reader that was aborted has no result. `update_readers` removes it once its
                    // task has finished.
                    if let Ok((partition, end)) = ended {
                        self.handle_end(partition, end).await;
                    }
                }
            }
            self.update_readers();
        }
        self.stop_readers(&mut placements).await;
        self.service.save_checkpoints().await;
    }

    /// Waits until all readers have ended.
    async fn stop_readers(&mut self, placements: &mut watch::Receiver<Arc<Placement>>) {
        loop {
            let placement = Arc::clone(&placements.borrow_and_update());
            for (partition, reader) in &self.readers {
                reader.end(*partition, self.plan.source.id, &placement);
            }
            tokio::select! {
                ended = self.tasks.join_next() => if ended.is_none() {
                    return;
                },
                _ = placements.changed() => {}
            }
        }
    }

    /// Checks the topic's id, measures the lag of the readers, and commits the consumer group's
    /// offsets.
    async fn check_topic(&mut self) -> TopicCheck {
        // The description lists each partition that had records at this time.
        let asked_at = self.now();
        match self.topic.look_up().await {
            Ok(TopicLookup::Found(description)) => {
                self.progress.confirm_ends(Some(&description.identity), self.now());
                let previous = self.description.replace(description.clone());
                if previous.is_some_and(|previous| previous.identity != description.identity) {
                    tracing::warn!(
                        source = %self.plan.source.name,
                        topic = description.identity.name,
                        "the topic was deleted and created again"
                    );
                    return TopicCheck::Recreated;
                }
                // The searches read the partitions, so their readers must have ended.
                if self.readers.is_empty()
                    && let Err(error) = self.record_facts(&description).await
                {
                    self.service.report_error(&self.progress, &format!("{error:#}"));
                    return TopicCheck::Unchanged;
                }
                self.progress.clear_error();
            }
            Ok(TopicLookup::Missing(error)) => {
                self.progress.confirm_ends(None, self.now());
                self.service.report_error(&self.progress, &error.0);
                return TopicCheck::Unchanged;
            }
            Err(error) => {
                self.progress.doubt_ends();
                self.service.report_error(&self.progress, &error.0);
                return TopicCheck::Unchanged;
            }
        }
        let now = self.service.environment.clock.now();
        self.progress.measure_rate(now.wall_millis());
        let partitions = self.progress.partitions();
        if partitions.is_empty() {
            return TopicCheck::Unchanged;
        }
        // In this order, records that arrive in between are not taken for those of a transaction.
        let high_watermarks: Vec<_> = partitions
            .iter()
            .map(|partition| (*partition, self.topic.high_watermark(*partition)))
            .collect();
        let mut ends = self.topic.end_offsets(partitions).await.unwrap_or_default();
        for (partition, high_watermark) in high_watermarks {
            self.progress.set_end_offset(
                partition,
                ends.get(&partition).copied(),
                high_watermark,
                now.wall_millis(),
            );
        }
        if self.service.environment.injected_bug.has(InjectedBug::SourceLagIgnored) {
            ends.values_mut().for_each(|end| *end = 0);
        }
        self.progress.await_ends(&ends, asked_at);
        let offsets = self.progress.consumer_offsets();
        if !offsets.is_empty() {
            self.topic.commit(&offsets);
        }
        TopicCheck::Unchanged
    }

    fn now(&self) -> MonotonicInstant {
        MonotonicInstant(self.service.environment.clock.now().monotonic_micros())
    }

    /// Stores where a source with `start: latest` begins, or which losses have stopped a source, if
    /// this node reads its first partition.
    async fn record_facts(&self, description: &TopicDescription) -> anyhow::Result<()> {
        let environment = &self.service.environment;
        let catalog = Arc::clone(&environment.catalogs.borrow());
        let placement = self.service.placement();
        if !assign_partitions(&placement, self.service.own_id, &self.plan, description)
            .contains_key(&SourcePartition(0))
        {
            return Ok(());
        }
        let source = &self.plan.source;
        let topic_id = &description.identity.id;
        let state = placement.sources.get(&source.id).cloned().unwrap_or_default();
        let (subject, fact) = if self.plan.awaits_first_offsets(&catalog) {
            let now_millis = environment.clock.now().wall_millis();
            let period = source.start_millis().unwrap_or(now_millis)
                ..=now_millis + catalog.max_offset().as_millis() as u64;
            let search = find_first_offsets(&*self.topic, description, &state, period);
            let found = timeout(SEARCH_TIMEOUT, search).await;
            let offsets = found.context("the first offsets were not found in time")??;
            ("first offsets", TopicFact::FirstOffsets(offsets))
        } else if is_stopped_by_loss(&state) && source.unaccepted_losses(topic_id).is_none() {
            let found = timeout(SEARCH_TIMEOUT, find_losses(&*self.topic, source, &state)).await;
            let found = found.context("the lost records were not found in time")??;
            let Some(losses) = found.filter(|losses| losses.topic_id == *topic_id) else {
                return Ok(());
            };
            ("offsets of the lost records", source.stop_for(topic_id, losses.found))
        } else {
            return Ok(());
        };
        let recorded = self.service.facts.record(source.id, topic_id.clone(), fact).await;
        recorded
            .map_err(|error| anyhow::anyhow!("the {subject} cannot be stored: {}", error.message))
    }

    /// Starts and stops readers as the placement says.
    fn update_readers(&mut self) {
        let Some(description) = &self.description else {
            return;
        };
        let placement = self.service.placement();
        let source = self.plan.source.id;
        let own_id = self.service.own_id;
        let assignments = assign_partitions(&placement, own_id, &self.plan, description);
        let state = placement.sources.get(&source).cloned().unwrap_or_default();
        let partitions = description.partitions;
        self.progress.set_assignments(&assignments, partitions, self.now(), |partition| {
            let checkpoint = state.checkpoints.get(&partition);
            checkpoint
                .filter(|checkpoint| checkpoint.topic == description.identity)
                .map_or(partitions, |checkpoint| checkpoint.known_partitions)
        });
        let catalog = Arc::clone(&self.service.environment.catalogs.borrow());
        let is_paused = state.pause.is_some()
            || self.plan.awaits_first_offsets(&catalog)
            || self.plan.awaits_recovery(&catalog, &placement);
        self.readers.retain(|partition, reader| {
            let is_wanted = !is_paused && assignments.get(partition) == Some(&reader.assignment);
            if !is_wanted {
                reader.end(*partition, source, &placement);
            }
            // A reader that was replaced stays until the placement shows it.
            !reader.task.is_finished() || (is_wanted && reader.is_fenced)
        });
        if is_paused {
            return;
        }
        for (partition, assignment) in assignments {
            if !self.readers.contains_key(&partition) {
                self.start_reader(partition, assignment, &state);
            }
        }
    }

    fn start_reader(
        &mut self,
        partition: SourcePartition,
        assignment: PartitionAssignment,
        state: &SourceState,
    ) {
        let (stop, stop_requests) = watch::channel(false);
        // An earlier reader of this node may have written more than the last checkpoint says.
        let written = self.progress.next_offsets().get(&partition).copied();
        let start_millis = self.plan.source.start_millis();
        let skips_replay =
            self.service.environment.injected_bug.has(InjectedBug::NoReplayAfterLoss);
        let checkpoint = state.checkpoints.get(&partition).filter(|_| skips_replay);
        let start = match written.or(checkpoint.map(|checkpoint| checkpoint.next_offset)) {
            Some(offset) => StartPosition::Offset(offset),
            None => {
                let environment = &self.service.environment;
                let now = EventTime::saturating(environment.clock.now().wall_micros);
                let catalog = Arc::clone(&environment.catalogs.borrow());
                let future_views = self.plan.future_views(now, &catalog);
                let archived = self.plan.archived_offsets(&catalog);
                let mut assignment = assignment.clone();
                if self.plan.skips_replay(&catalog)
                    && let Some(pass) = &mut assignment.events
                    && let Some(checkpoint) = state.checkpoints.get(&partition)
                    && let Some(earlier) = &checkpoint.events
                {
                    pass.incarnations = earlier.incarnations;
                }
                start_position(
                    state,
                    partition,
                    &assignment,
                    start_millis,
                    &future_views,
                    &archived,
                )
            }
        };
        let checkpoints = state.checkpoints.values();
        for checkpoint in checkpoints.filter(|checkpoint| checkpoint.topic == assignment.topic) {
            self.decoder.record_checkpoint(checkpoint);
        }
        // The reader saves a checkpoint before its first batch.
        self.progress.observe(&self.decoder, UnservedRows::default(), None);
        let losses = self.plan.source.losses(&assignment.topic.id, partition);
        let saved =
            state.checkpoints.get(&partition).filter(|saved| saved.topic == assignment.topic);
        let mark = self.progress.read_mark(partition).or(saved.and_then(|saved| saved.read_mark));
        // Only a source from before cluster format 7 requires no time zone.
        let is_old = mark.is_none() && !self.plan.source.requires_time_zone;
        let accepted_refusals = state.accepted_refusals.get(&partition).copied();
        let known_loss = if self.has_unfinished_topic(partition, &assignment, state)
            && !losses.follows_deleted_topic
        {
            Some(RecordLoss::DeletedTopic)
        } else {
            find_inherited_loss(&self.plan.source, state, &assignment.topic.id, partition)
                .map(|(loss, _)| loss)
        };
        let reader = PartitionReader {
            environment: Arc::clone(&self.service.environment),
            placements: self.service.placements.clone(),
            plan: Arc::clone(&self.plan),
            topic: Arc::clone(&self.topic),
            decoder: Arc::clone(&self.decoder),
            progress: Arc::clone(&self.progress),
            save_requests: Arc::clone(&self.service.table.save_requests),
            partition,
            assignment: assignment.clone(),
            facts: Arc::clone(&self.service.facts),
            known_loss,
            start,
            may_repeat_records: written.is_none() && saved.is_some(),
            start_mark: mark.map(|mark| limit_to_survivors(mark, &losses)),
            old_checkpoint: saved.filter(|_| is_old).map(|saved| saved.next_offset),
            earliest_millis: self.plan.earliest_millis(state),
            error_limit_start_offset: accepted_refusals.map_or(0, |end| losses.position_of(end)),
            losses,
        };
        let task = self.tasks.spawn(async move { (partition, reader.run(stop_requests).await) });
        let running = RunningReader { assignment, stop, task, is_fenced: false };
        self.readers.insert(partition, running);
    }

    /// Whether the partition's checkpoint is from a deleted topic that may have had further records.
    /// The first partition also answers for those that the new topic lacks.
    fn has_unfinished_topic(
        &self,
        partition: SourcePartition,
        assignment: &PartitionAssignment,
        state: &SourceState,
    ) -> bool {
        let Some((checkpoint, new)) =
            state.checkpoints.get(&partition).zip(self.description.as_ref())
        else {
            return false;
        };
        let old = &checkpoint.topic;
        let is_covered = |other: SourcePartition| {
            other == partition || partition.0 == 0 && other.0 >= new.partitions
        };
        old.name == assignment.topic.name
            && old.id != assignment.topic.id
            && state.checkpoints.iter().any(|(other, checkpoint)| {
                is_covered(*other)
                    && checkpoint.topic == *old
                    && !self.progress.has_finished(*other, old)
            })
    }

    async fn handle_end(&mut self, partition: SourcePartition, end: ReaderExit) {
        let Some(reader) = self.readers.get_mut(&partition) else {
            return;
        };
        match end {
            ReaderExit::Stopped => {}
            ReaderExit::Fenced => reader.is_fenced = true,
            ReaderExit::SourceMustStop { reason } => {
                tracing::error!(source = %self.plan.source.name, reason, "the source stops");
                let assignment = reader.assignment.clone();
                self.stop_source(partition, &assignment, reason).await;
            }
        }
    }

    /// Stops the source in the whole region. Then waits a few seconds at most until the placement
    /// shows the source as stopped, or the partition as reassigned.
    async fn stop_source(
        &self,
        partition: SourcePartition,
        assignment: &PartitionAssignment,
        reason: String,
    ) {
        let source = self.plan.source.id;
        let fence = (assignment.token.incarnation, assignment.token.epoch);
        let command = PlacementCommand::ChangeSource {
            source,
            command: SourceCommand::Stop { partition, fence, reason },
        };
        self.service.save_checkpoints().await;
        let has_ended = |placement: &Arc<Placement>| {
            let state = placement.sources.get(&source);
            state.is_some_and(|state| state.pause.is_some())
                || !assignment.is_current(placement, source, partition)
        };
        let mut placements = self.service.placements.clone();
        // Repeating a successful proposal could undo an operator's `resume`.
        while let Err(error) = self.service.proposer.propose(&command).await {
            let has_ended = placements.wait_for(has_ended);
            if timeout(RETRY_BACKOFF, has_ended).await.is_ok() {
                return;
            }
            self.service.report_error(&self.progress, &error.to_string());
        }
        let _ = timeout(STOP_TIMEOUT, placements.wait_for(has_ended)).await;
    }
}

impl RunningReader {
    /// Ends the reader. One that was replaced is aborted, because shards refuse its rows. Any other
    /// one completes the rows that it has sent.
    fn end(&self, partition: SourcePartition, source: SourceId, placement: &Placement) {
        if self.assignment.is_current(placement, source, partition) {
            self.stop.send_replace(true);
        } else {
            self.task.abort();
        }
    }
}
