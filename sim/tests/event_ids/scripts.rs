//! Sequences of steps that random runs rarely or never take.

use crate::{
    cluster::{Cluster, MAX_LATE},
    events::{Event, RegionId},
    ledger::Violation,
    rules::{Design, Rule},
    scenario::{Fault, History, Random, Scenario},
};

const THIRD: RegionId = 0;
const WINNER: RegionId = 1;
const LOSER: RegionId = 2;
/// Its id selects partition 0.
const EVENT: Event = Event { id: 0, key: 0, time: 2 * MAX_LATE, value: 7 };

/// Two regions accept and count the same event, and then exchange their chunks.
fn start_conflict(omitted_rule: Option<Rule>, fault: Option<Fault>) -> Cluster {
    let scenario = Scenario {
        history: History::Complete,
        has_differing_copies: false,
        fault,
        fault_step: 0,
        join_step: None,
    };
    let mut cluster = Cluster::new(Design::Retract, omitted_rule, scenario, Random::new(0));
    for region in [WINNER, LOSER] {
        cluster.accept(region, EVENT, None);
        cluster.follow(region, 0);
        cluster.archive(region);
    }
    cluster.now += MAX_LATE;
    cluster.replicate_all_messages();
    cluster
}

/// The loser's table has its own copy, but neither the winner nor the loser row. Its region loses
/// its shards after all regions have dropped whatever they may.
fn lose_data_before_archiving_the_loser_row(omitted_rule: Option<Rule>) -> Result<(), Violation> {
    let mut cluster = start_conflict(omitted_rule, Some(Fault::DataLoss(LOSER)));
    cluster.replicate_all_totals();
    cluster.retract_losers(LOSER, 0);
    cluster.now += MAX_LATE;
    for _ in 0..3 {
        for region in [THIRD, WINNER, LOSER] {
            cluster.read_registry(region);
            cluster.clean_up(region, 0);
        }
        cluster.replicate_all_messages();
    }
    cluster.lose_data(LOSER);
    cluster.come_to_rest();
    cluster.check_final_state()
}

/// The rules that only these scripts show to be necessary.
pub const SCRIPTED_RULES: [Rule; 2] = [Rule::KeepChunkUntilLoserArchived, Rule::SelectByLoserRows];

#[test]
fn build_leaves_out_a_loser_although_its_table_has_lost_the_winner() {
    assert_eq!(lose_data_before_archiving_the_loser_row(None), Ok(()));
    for rule in SCRIPTED_RULES {
        let result = lose_data_before_archiving_the_loser_row(Some(rule));
        assert_eq!(result, Err(Violation::WrongCountOrSum), "without {rule:?}");
    }
}

/// To prevent this, a retraction would have to wait for all regions, so one unreachable region
/// would keep the duplicates of the others.
#[test]
fn third_region_lacks_an_event_while_it_has_only_the_totals_of_the_loser() {
    let mut cluster = start_conflict(None, None);
    cluster.replicate_totals(WINNER, LOSER, EVENT.key);
    assert_eq!(cluster.count_id(LOSER, EVENT.id), 2);
    cluster.retract_losers(LOSER, 0);
    cluster.follow(LOSER, 0);
    assert_eq!(cluster.count_id(LOSER, EVENT.id), 1);

    cluster.replicate_totals(LOSER, THIRD, EVENT.key);
    let token = cluster.ledger.writes[1].token.unwrap();
    assert!(cluster.has_totals_with(THIRD, &token));
    assert_eq!(cluster.count_id(THIRD, EVENT.id), 0);
    cluster.replicate_totals(WINNER, THIRD, EVENT.key);
    assert_eq!(cluster.count_id(THIRD, EVENT.id), 1);
}
