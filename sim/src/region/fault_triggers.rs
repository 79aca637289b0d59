//! Injects faults when nodes log certain messages. A run with the same seed injects the same
//! faults.

use super::{
    coverage::CONFIGURED_MESSAGE,
    faults::{FaultTrigger, NODES},
};
use crate::{
    faults::{Host, HostFault},
    simulation::{NodeLog, NodeLogLine, SimulatedMachine},
};
use proto::id::NodeId;
use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

/// The fault triggers of a run that have not fired yet.
pub struct FaultTriggers {
    pending_triggers: Vec<FaultTrigger>,
    machines: Vec<SimulatedMachine>,
    node_log: NodeLog,
    /// The number of log lines read so far.
    read_line_count: usize,
    /// The newest known epoch of each shard, with the number of in-sync replicas in it.
    newest_epochs: BTreeMap<u64, (u64, u64)>,
    /// When each network partition heals.
    scheduled_heals: Vec<(Duration, HostFault)>,
    fired_count: Rc<RefCell<usize>>,
}

impl FaultTriggers {
    /// Creates triggers, which must be in chronological order. `fired_count` counts those that fired.
    pub fn new(
        pending_triggers: Vec<FaultTrigger>,
        machines: Vec<SimulatedMachine>,
        node_log: NodeLog,
        fired_count: Rc<RefCell<usize>>,
    ) -> Self {
        Self {
            pending_triggers,
            machines,
            node_log,
            read_line_count: 0,
            newest_epochs: BTreeMap::new(),
            scheduled_heals: Vec::new(),
            fired_count,
        }
    }

    /// Reads the new log lines and returns the faults to inject now.
    pub fn take_due_faults(&mut self, now: Duration) -> Vec<HostFault> {
        let due = self.scheduled_heals.extract_if(.., |(at, _)| *at <= now);
        let mut faults: Vec<HostFault> = due.map(|(_, fault)| fault).collect();
        let lines = self.node_log.lines_from(self.read_line_count);
        self.read_line_count += lines.len();
        self.pending_triggers.retain(|trigger| now <= trigger.active_during.end);
        for line in lines.iter().filter(|line| line.message == CONFIGURED_MESSAGE) {
            let Some(host) = self.find_unaware_primary(line) else {
                continue;
            };
            if self
                .pending_triggers
                .first()
                .is_some_and(|trigger| trigger.active_during.start <= now)
            {
                let trigger = self.pending_triggers.remove(0);
                *self.fired_count.borrow_mut() += 1;
                faults.extend(self.isolate(host, now + trigger.duration));
            }
        }
        faults
    }

    /// If this line shows that another node knows about the growth of an in-sync set before the
    /// primary does, returns the primary.
    fn find_unaware_primary(&mut self, line: &NodeLogLine) -> Option<Host> {
        let number = |name| line.number_field(name).unwrap_or_default();
        let epoch = number("epoch");
        let in_sync = number("in_sync");
        let newest_epoch = self.newest_epochs.entry(number("shard")).or_default();
        if epoch <= newest_epoch.0 {
            return None;
        }
        let has_grown = in_sync > newest_epoch.1 && newest_epoch.0 > 0;
        *newest_epoch = (epoch, in_sync);
        let primary = line.id_field("primary").map(NodeId);
        let index = self.machines.iter().position(|machine| machine.node_id() == primary)?;
        (has_grown && crate::simulation::node::node_name(index) != line.host).then_some(Host(index))
    }

    fn isolate(&mut self, host: Host, until: Duration) -> Vec<HostFault> {
        let others = (0..NODES).map(Host).filter(|other| *other != host);
        let others: Vec<Host> = others.collect();
        let repairs = others.iter().map(|other| (until, HostFault::Repair(host, *other)));
        self.scheduled_heals.extend(repairs);
        others.into_iter().map(|other| HostFault::Partition(host, other)).collect()
    }
}
