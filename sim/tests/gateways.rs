//! Gateways with read replicas of the reference shards.

#[test]
fn three_gateways_keep_their_promises_through_a_replacement_restarts_and_an_erasure() {
    sim::gateways::run(1, 3).unwrap();
}

#[test]
fn hundred_gateways_keep_their_promises() {
    sim::gateways::run(2, 100).unwrap();
}
