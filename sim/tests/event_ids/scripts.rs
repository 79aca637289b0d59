//! Sequences of steps that random runs rarely take, and the shortest ways to design B's [`Limit`]s.

use crate::{
    cluster::{CUTOFF_STEP, Cluster, REGIONS},
    events::{Event, Load, MAX_LATE, RegionId, Time},
    ledger::{Limit, Violation},
    rules::{Design, Rule},
    scenario::{History, Random, Scenario},
};

const THIRD: RegionId = 0;
const WINNER: RegionId = 1;
const LOSER: RegionId = 2;
const ALL: [RegionId; 3] = [THIRD, WINNER, LOSER];
/// Its id selects partition 0, and its time is the start of a run.
const EVENT: Event = Event { id: 0, key: 0, time: 2 * MAX_LATE, value: 7 };

/// The rules that only these scripts show to be necessary.
pub const SCRIPTED_RULES: [Rule; 5] = [
    Rule::CutoffWaitsForReadRecords,
    Rule::CutoffFollowsClock,
    Rule::BuildWaitsForPast,
    Rule::BuildWaitsForRivals,
    Rule::RecoverIds,
];

fn start() -> Cluster {
    start_without(Design::Retract, None)
}

fn start_without(design: Design, omitted_rule: Option<Rule>) -> Cluster {
    let scenario = Scenario {
        history: History::Complete,
        has_differing_copies: true,
        has_sources: true,
        fault: None,
        fault_step: 0,
        join_step: None,
    };
    Cluster::new(design, omitted_rule, scenario, Random::new(1))
}

impl Cluster {
    /// Lets two regions accept and count the same event.
    fn begin_conflict(&mut self) {
        for region in [WINNER, LOSER] {
            self.accept(region, EVENT, None);
            self.follow(region, 0);
        }
    }

    /// Lets time pass, and then lets all regions exchange their messages and read the registry.
    fn pass(&mut self, time: Time) {
        self.now += time;
        self.replicate_all_messages();
        ALL.into_iter().for_each(|region| self.read_registry(region));
    }

    /// Asserts that a limit changes the final result, and returns how often the event then counts.
    fn count_with_limit(&mut self, limit: Limit) -> usize {
        self.come_to_rest();
        assert_eq!(self.check_final_state(), Ok(()));
        assert!(self.ledger.limits.contains(&limit), "{:?}", self.ledger.limits);
        self.count_id(THIRD, self.generations.len() - 1, EVENT.id)
    }

    fn count_after_build(&mut self) -> usize {
        self.start_build(self.newest_generation().load.clone());
        self.come_to_rest();
        self.count_id(THIRD, self.generations.len() - 1, EVENT.id)
    }
}

/// Asserts that a script ends with the right totals only if the design follows a rule.
fn expect_need_for(design: Design, rule: Rule, script: impl Fn(&mut Cluster)) {
    for (omitted_rule, expected) in [(None, Ok(())), (Some(rule), Err(Violation::WrongCountOrSum))]
    {
        let mut cluster = start_without(design, omitted_rule);
        script(&mut cluster);
        cluster.come_to_rest();
        assert_eq!(cluster.check_final_state(), expected, "without {omitted_rule:?}");
    }
}

#[test]
fn stream_without_sources_rejects_old_events_although_its_cutoff_is_behind() {
    for design in [Design::CountEverywhere, Design::Retract] {
        expect_need_for(design, Rule::CutoffFollowsClock, |cluster| {
            cluster.scenario.has_sources = false;
            cluster.now += 2 * MAX_LATE;
            cluster.replicate_all_messages();
            cluster.read_registry(THIRD);
            cluster.now += CUTOFF_STEP;
            cluster.replicate_all_messages();
            cluster.accept(WINNER, EVENT, None);
            cluster.accept(LOSER, EVENT, None);
        });
    }
}

#[test]
fn build_waits_for_a_winner_that_is_accepted_just_before_the_loser_arrives() {
    for rule in [Rule::BuildWaitsForPast, Rule::BuildWaitsForRivals] {
        expect_need_for(Design::Retract, rule, |cluster| {
            cluster.accept(LOSER, EVENT, None);
            cluster.start_build(Load::default());
            ALL.into_iter().for_each(|region| cluster.read_registry(region));
            cluster.build(LOSER);
            cluster.now += 1;
            cluster.is_cut[LOSER] = [true; REGIONS];
            cluster.replicate_over_intact_links();
            cluster.accept(WINNER, Event { time: EVENT.time - 1, ..EVENT }, None);
            cluster.is_cut = Default::default();
            cluster.is_cut[WINNER] = [true; REGIONS];
            cluster.replicate_over_intact_links();
            cluster.build(LOSER);
        });
    }
}

#[test]
fn event_that_only_the_table_has_kept_is_a_duplicate_after_the_recovery() {
    expect_need_for(Design::Retract, Rule::RecoverIds, |cluster| {
        cluster.accept(WINNER, EVENT, None);
        cluster.archive(WINNER);
        cluster.lose_data(WINNER);
        cluster.come_to_rest();
        cluster.accept(WINNER, EVENT, None);
    });
}

#[test]
fn duplicate_of_an_event_that_an_evacuated_region_has_not_counted_is_counted_by_a_build() {
    expect_need_for(Design::Retract, Rule::BuildAfterEvacuation, |cluster| {
        cluster.accept(WINNER, EVENT, None);
        cluster.evacuate(WINNER);
        cluster.pass(1);
        cluster.accept(LOSER, EVENT, None);
    });
}

#[test]
fn build_removes_a_loser_whose_region_is_evacuated_before_subtracting_it() {
    expect_need_for(Design::Retract, Rule::BuildAfterEvacuation, |cluster| {
        cluster.begin_conflict();
        cluster.pass(1);
        cluster.evacuate(LOSER);
    });
}

#[test]
fn build_finds_a_winner_that_the_region_of_the_loser_has_lost_before_archiving_it() {
    expect_need_for(Design::Retract, Rule::ReadAllTablesAfterDamage, |cluster| {
        cluster.begin_conflict();
        cluster.archive(WINNER);
        for _ in 0..2 {
            cluster.pass(1);
            cluster.clean_up(WINNER, 0);
        }
        cluster.lose_data(LOSER);
    });
}

#[test]
fn build_finds_a_winner_that_was_archived_but_never_replicated() {
    expect_need_for(Design::Retract, Rule::ReadAllTablesAfterDamage, |cluster| {
        cluster.begin_conflict();
        cluster.archive(WINNER);
        cluster.lose_data(WINNER);
    });
}

#[test]
fn build_after_a_restore_counts_an_event_that_only_another_region_has_archived() {
    expect_need_for(Design::Retract, Rule::ReadAllTablesAfterDamage, |cluster| {
        cluster.accept(WINNER, EVENT, None);
        cluster.pass(1);
        cluster.archive(THIRD);
        cluster.restore();
        cluster.come_to_rest();
        cluster.accept(WINNER, EVENT, None);
    });
}

#[test]
fn copies_meet_although_their_sources_catch_up_faster_than_the_links() {
    expect_need_for(Design::Retract, Rule::CutoffWaitsForReadRecords, |cluster| {
        let produced_at = cluster.now;
        cluster.now += 3 * MAX_LATE;
        cluster.replicate_all_messages();
        // From here on, the links deliver nothing, and the sources read their backlog.
        for region in [WINNER, LOSER] {
            cluster.sources[region].records.push_back((produced_at, EVENT));
            assert_eq!(cluster.read_source(region), Ok(()));
        }
        let next = (produced_at + 2 * MAX_LATE, Event { id: 1, time: 4 * MAX_LATE, ..EVENT });
        cluster.sources[LOSER].records.push_back(next);
        cluster.read_registry(LOSER);
        assert_eq!(cluster.read_source(LOSER), Ok(()));
        cluster.read_registry(LOSER);
    });
}

#[test]
fn copy_with_a_later_event_time_counts_again_once_the_id_has_expired() {
    let mut cluster = start();
    cluster.accept(WINNER, EVENT, None);
    cluster.pass(MAX_LATE + 1);
    cluster.pass(CUTOFF_STEP);
    cluster.accept(WINNER, Event { time: EVENT.time + 2 * CUTOFF_STEP, ..EVENT }, None);
    assert_eq!(cluster.count_with_limit(Limit::ExpiredRival), 2);
    assert_eq!(cluster.count_after_build(), 1);
}

#[test]
fn distant_copy_hides_a_loser_from_its_winner() {
    let mut cluster = start();
    cluster.begin_conflict();
    cluster.now += MAX_LATE + 1;
    cluster.accept(THIRD, Event { time: cluster.now, ..EVENT }, None);
    cluster.replicate_messages(THIRD, LOSER, 0, 0);
    assert_eq!(cluster.count_with_limit(Limit::DistantCopy), 3);
    assert_eq!(cluster.count_after_build(), 2);
}

#[test]
fn maximum_keeps_a_copy_that_has_lost_to_an_equal_loser_from_before_the_cut() {
    let mut cluster = start();
    cluster.accept(WINNER, Event { value: 1, ..EVENT }, None);
    cluster.accept(THIRD, EVENT, None);
    cluster.replicate_messages(WINNER, THIRD, 0, 0);
    cluster.start_build(Load::default());
    cluster.read_registry(LOSER);
    cluster.accept(LOSER, EVENT, None);
    cluster.replicate_messages(THIRD, LOSER, 0, 0);
    assert_eq!(cluster.count_with_limit(Limit::IndirectLoser), 1);
}

/// To prevent this, a retraction would have to wait for all regions, so one unreachable region
/// would keep the duplicates of the others.
#[test]
fn third_region_lacks_an_event_while_it_has_only_the_totals_of_the_loser() {
    let mut cluster = start();
    cluster.begin_conflict();
    cluster.pass(1);
    cluster.replicate_totals(WINNER, LOSER, EVENT.key);
    assert_eq!(cluster.count_id(LOSER, 0, EVENT.id), 2);
    cluster.subtract_losers(LOSER, 0);
    cluster.follow(LOSER, 0);
    assert_eq!(cluster.count_id(LOSER, 0, EVENT.id), 1);

    cluster.replicate_totals(LOSER, THIRD, EVENT.key);
    assert!(cluster.has_totals_with(THIRD, &cluster.ledger.writes[1].original));
    assert_eq!(cluster.count_id(THIRD, 0, EVENT.id), 0);
    cluster.replicate_totals(WINNER, THIRD, EVENT.key);
    assert_eq!(cluster.count_id(THIRD, 0, EVENT.id), 1);
}
