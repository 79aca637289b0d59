//! Appends entries other than writes: data from other regions, and the commands for the region's
//! own streams.

use super::{
    Primary,
    open::{assign_timestamps, next_entry_header},
};
use crate::{
    context::StepContext,
    effect::{InvariantViolation, ReplicaEffect},
    entry::LogEntry,
    event::StreamCommand,
    remote::RemoteEntry,
    replica_core::ReplicaCore,
    streams::StreamHead,
};
use proto::{
    entry::{EntryBuilder, EntryHeader, EntryKind},
    hlc::Hlc,
    id::{ResidencyId, Sequence},
    record::{self, UnsealedRecord},
};
use smallvec::SmallVec;

impl Primary {
    pub(super) fn append_remote(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        remote: RemoteEntry,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        if core.damaged || !self.is_epoch_committed(core) {
            return Ok(());
        }
        let entry = remote_entry(core, remote);
        core.append(ctx, entry, effects)?;
        self.replicate_to_all(core, ctx, effects);
        Ok(())
    }

    pub(super) fn append_stream_command(
        &mut self,
        core: &mut ReplicaCore,
        ctx: &mut StepContext<'_>,
        residency: ResidencyId,
        command: StreamCommand,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Result<(), InvariantViolation> {
        if core.damaged || !self.is_epoch_committed(core) {
            return Ok(());
        }
        let entry = match command {
            StreamCommand::StartIncarnation => {
                self.start_entry_if_needed(core, ctx, residency, effects)
            }
            StreamCommand::Skip => skip_entry(core, ctx, residency, effects),
            StreamCommand::ReissueRows { hlc, rows } => {
                self.reissued_entry(core, residency, hlc, rows)
            }
            StreamCommand::CompleteRecovery => recovery_complete_entry(core, residency),
        };
        let Some(entry) = entry else {
            return Ok(());
        };
        core.append(ctx, entry, effects)?;
        self.replicate_to_all(core, ctx, effects);
        Ok(())
    }

    /// The *start* entry of a stream, unless the stream has already started in this incarnation.
    fn start_entry_if_needed(
        &self,
        core: &ReplicaCore,
        ctx: &mut StepContext<'_>,
        residency: ResidencyId,
        effects: &mut Vec<ReplicaEffect>,
    ) -> Option<LogEntry> {
        let head = core.log.heads().get(residency);
        let has_started = head.is_some_and(|head| head.incarnation == self.fence.incarnation);
        if has_started {
            return None;
        }
        let hlc = assign_timestamps(core, ctx, 1, effects)?;
        Some(self.start_entry(core, residency, head, hlc))
    }

    /// An entry with recovered rows. Recovery begins only after other regions have applied the
    /// stream's *start* entry, so the stream must have started.
    fn reissued_entry(
        &self,
        core: &ReplicaCore,
        residency: ResidencyId,
        hlc: Hlc,
        rows: Vec<SmallVec<UnsealedRecord, 2>>,
    ) -> Option<LogEntry> {
        let head = core.log.heads().get(residency);
        let head = head.filter(|head| head.incarnation == self.fence.incarnation)?;
        let header =
            next_entry_header(core, EntryKind::Reissued, residency, head.sequence.next(), hlc);
        let mut builder = EntryBuilder::new(header);
        for mut record in rows.into_iter().flatten() {
            record::seal(&mut record.bytes, header.position);
            builder.push(&record.bytes);
        }
        Some(LogEntry::from_builder(header, builder))
    }
}

/// A *skip* entry, which reports that earlier entries of the stream will not be shipped.
fn skip_entry(
    core: &ReplicaCore,
    ctx: &mut StepContext<'_>,
    residency: ResidencyId,
    effects: &mut Vec<ReplicaEffect>,
) -> Option<LogEntry> {
    let sequence = core.log.heads().get(residency)?.sequence.next();
    let hlc = assign_timestamps(core, ctx, 1, effects)?;
    let header = next_entry_header(core, EntryKind::Skip, residency, sequence, hlc);
    Some(LogEntry::from_builder(header, EntryBuilder::new(header)))
}

fn recovery_complete_entry(core: &ReplicaCore, residency: ResidencyId) -> Option<LogEntry> {
    let head = core.log.heads().get(residency)?;
    if !head.needs_recovery() {
        return None;
    }
    let recovered = StreamHead { is_recovered: true, ..head.clone() };
    let header = next_entry_header(
        core,
        EntryKind::RecoveryComplete,
        residency,
        Sequence(0),
        core.log.hlc(),
    );
    let builder = EntryBuilder::with_extras(header, &recovered.encode_extras());
    Some(LogEntry::from_builder(header, builder))
}

fn remote_entry(core: &ReplicaCore, remote: RemoteEntry) -> LogEntry {
    let RemoteEntry {
        kind,
        origin,
        residency,
        stream_position,
        hlc,
        transport_position,
        extras,
        rows,
        arrival,
    } = remote;
    let local_header = next_entry_header(core, kind, residency, stream_position.sequence, hlc);
    let header = EntryHeader {
        origin,
        // The incarnation of the other region's stream, not of this log.
        incarnation: if kind == EntryKind::Remote {
            stream_position.incarnation
        } else {
            local_header.incarnation
        },
        transport_position,
        request: arrival.map_or(local_header.request, proto::entry::Arrival::to_request_field),
        ..local_header
    };
    let extras = (!extras.is_empty()).then_some(&extras[..]);
    let record_bytes = rows.iter().map(|row| row.bytes.len()).sum();
    let mut builder = EntryBuilder::with_capacity(header, extras, record_bytes);
    for mut row in rows {
        record::seal(&mut row.bytes, header.position);
        builder.push(&row.bytes);
    }
    LogEntry::from_builder(header, builder)
}
