//! The two designs, and the rules that each needs. A run can leave out one rule, to show that the
//! design fails without it.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Design {
    /// Design A: only events are replicated, and each region counts all of them.
    CountEverywhere,
    /// Design B: each region counts its own events, and retracts the copies that lose.
    Retract,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// The id's hash selects the partition, so that all copies meet in one shard.
    RouteById,
    /// One commit appends a copy and writes its *claim*, which is its entry in the id's row.
    ClaimWithEvent,
    /// Keys recognize repeats by the offsets of the stream's log. Kafka offsets would arrive out of
    /// order, because the ids spread one Kafka partition over all partitions of the stream.
    LogOffsetsInKeys,
    /// An id's row keeps the claims of losers too, because a third copy may conflict only with
    /// them.
    KeepAllClaims,
    /// Of two conflicting copies, the one that was accepted later loses, whichever arrives first.
    EarliestWins,
    /// Every region that merges two conflicting claims writes and archives a *loser row*. The
    /// loser's own region may be lost before it hears of the conflict.
    LoserRowsEverywhere,
    /// Builds and training sets leave out the copies that loser rows name. Comparing ids instead
    /// would fail in a table that lacks the winner, as after a join or a data loss.
    SelectByLoserRows,
    /// Copies that differ start a build, because a maximum or a list cannot forget an event.
    BuildIfCopiesDiffer,
    /// The cutoff trails the slowest source by `max_late`.
    CutoffTrailsSources,
    /// An event from before the cutoff is rejected, because its id may have been dropped.
    RejectBeforeCutoff,
    /// A claim records its region's cutoff, and conflicts with no copy from before that cutoff.
    /// The outcome thus does not depend on when each region drops an expired claim.
    CutoffInClaim,
    /// A claim is dropped only when every region's link has announced a later cutoff.
    DropAfterAllCutoffs,
    /// After a data loss or a restore, the table's unexpired copies are written and sent again.
    RecoverFromTable,
    /// A load skips an id that it has already appended.
    LoadChecksIds,
    /// A load ignores the ids of live events, because it hides the live events of its period.
    LoadHasOwnIds,
    /// A token can name a position in another region's log. Design A needs this for every write,
    /// and design B for a duplicate, whose claim can arrive before the totals that include it.
    TokenNamesLog,

    /// Design B: a region appends a retraction for its own loser, and marks the loser row as done
    /// in the same commit.
    RetractOnce,
    /// Design B: a retraction removes the copy's entry from its writer's list.
    RetractFromLists,
    /// Design B: a retraction keeps the revision of its copy, so it reaches only the generations
    /// that counted the copy live. The builds of the others have left the copy out.
    RetractionKeepsRevision,
    /// Design B: a retraction waits until the winner's totals have arrived.
    RetractAfterWinnerCounts,
    /// Design B: a chunk stays until it is *settled*, which means that all regions have closed the
    /// time of its acceptance, and until its losers are retracted.
    KeepChunkUntilSettled,
    /// Design B: a chunk also stays until its loser rows are archived. Other regions keep those
    /// rows as long as the chunk, so they can send them back after a data loss.
    KeepChunkUntilLoserArchived,
    /// Design B: a build waits until the region's past events are settled.
    BuildWhenSettled,

    /// Design A: a region appends the new events of other regions to a log of its own.
    AdmitForeignEvents,
    /// Design A: a build ignores the loser rows after its cut, because followers skip their
    /// winners.
    LoserRowsHaveRevisions,
    /// Design A: a region that joins or has lost data copies the totals of another region, together
    /// with the logs and ids that match them.
    TransferTotals,
    /// Design A: the totals from before the upgrade are still replicated and added up by writer.
    ReplicateOldTotals,
}

const SHARED_RULES: [Rule; 15] = [
    Rule::RouteById,
    Rule::ClaimWithEvent,
    Rule::LogOffsetsInKeys,
    Rule::KeepAllClaims,
    Rule::EarliestWins,
    Rule::LoserRowsEverywhere,
    Rule::BuildIfCopiesDiffer,
    Rule::CutoffTrailsSources,
    Rule::RejectBeforeCutoff,
    Rule::CutoffInClaim,
    Rule::DropAfterAllCutoffs,
    Rule::RecoverFromTable,
    Rule::LoadChecksIds,
    Rule::LoadHasOwnIds,
    Rule::TokenNamesLog,
];

impl Design {
    pub fn rules(self) -> impl Iterator<Item = Rule> {
        let own_rules: &[Rule] = match self {
            Self::CountEverywhere => &[
                Rule::AdmitForeignEvents,
                Rule::LoserRowsHaveRevisions,
                Rule::TransferTotals,
                Rule::ReplicateOldTotals,
            ],
            Self::Retract => &[
                Rule::SelectByLoserRows,
                Rule::RetractOnce,
                Rule::RetractFromLists,
                Rule::RetractionKeepsRevision,
                Rule::RetractAfterWinnerCounts,
                Rule::KeepChunkUntilSettled,
                Rule::KeepChunkUntilLoserArchived,
                Rule::BuildWhenSettled,
            ],
        };
        SHARED_RULES.into_iter().chain(own_rules.iter().copied())
    }
}
