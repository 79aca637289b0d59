//! Retains the part of this node's log that other replicas still need. A replica needs it while it reads the log, and
//! while it receives a snapshot after which it continues from the log.
//!
//! The store ends a hold that retains more than a limit in bytes. Its replica then needs a snapshot.

use proto::id::{Position, ReplicaId, ShardId};
use replication::MonotonicMicros;
use std::collections::BTreeMap;
use store::{LogConsumerId, Store};

/// How long a peer's hold lasts after the peer's last read.
const HOLD_DURATION: MonotonicMicros = MonotonicMicros(60_000_000);

/// The holds on a node's log; see the module.
#[derive(Default)]
pub(super) struct LogRetention {
    peer_holds: BTreeMap<(ShardId, ReplicaId), PeerHold>,
}

struct PeerHold {
    id: LogConsumerId,
    /// When the hold expires. `None` while a snapshot is in progress.
    expires_at: Option<MonotonicMicros>,
}

impl LogRetention {
    /// Retains the log from `from` on for a peer that reads it now.
    pub(super) fn hold_for_reader(
        &mut self,
        store: &Store,
        shard: ShardId,
        peer: ReplicaId,
        from: Position,
        now: MonotonicMicros,
    ) {
        let hold = self.peer_hold(store, shard, peer);
        hold.expires_at = hold.expires_at.map(|_| now.plus(HOLD_DURATION));
        let id = hold.id;
        store.retain_log(id, shard, from);
    }

    /// Retains the log from `from` on for a peer that will read it after its snapshot.
    pub(super) fn hold_for_snapshot(
        &mut self,
        store: &Store,
        shard: ShardId,
        peer: ReplicaId,
        from: Position,
    ) {
        let hold = self.peer_hold(store, shard, peer);
        hold.expires_at = None;
        let id = hold.id;
        store.retain_log(id, shard, from);
    }

    /// Starts the expiry of a peer's hold after its snapshot succeeded or failed.
    pub(super) fn start_expiry(&mut self, shard: ShardId, peer: ReplicaId, now: MonotonicMicros) {
        if let Some(hold) = self.peer_holds.get_mut(&(shard, peer)) {
            hold.expires_at = Some(now.plus(HOLD_DURATION));
        }
    }

    /// Releases the holds of peers that have stopped reading, and logs which holds the store ended.
    pub(super) fn release_expired(&mut self, store: &Store, now: MonotonicMicros) {
        self.peer_holds.retain(|_, hold| {
            let is_active = hold.expires_at.is_none_or(|expires_at| expires_at > now);
            if !is_active {
                store.release_log(hold.id);
            }
            is_active
        });
        for dropped in store.take_dropped_consumers() {
            self.log_dropped_hold(dropped);
        }
    }

    fn log_dropped_hold(&self, dropped: LogConsumerId) {
        match self.peer_holds.iter().find(|(_, hold)| hold.id == dropped) {
            Some(((shard, peer), _)) => {
                tracing::warn!(%shard, node = %peer.node, "a replica lags too far behind to retain the log for it; it will need a snapshot");
            }
            None => tracing::warn!(
                "a reader of the log, such as another region, lags too far behind to retain the log for it; it will need a copy of the rows"
            ),
        }
    }

    /// Returns the hold of a peer, and creates it if necessary. A new hold has expired already.
    fn peer_hold(&mut self, store: &Store, shard: ShardId, peer: ReplicaId) -> &mut PeerHold {
        self.peer_holds.entry((shard, peer)).or_insert_with(|| PeerHold {
            id: store.new_log_consumer(),
            expires_at: Some(MonotonicMicros(0)),
        })
    }
}
