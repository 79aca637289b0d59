//! A virtual network of hosts, with a router between them that can drop packets in one direction.
//! Each host has its own network namespace, for one node or a whole region.
//!
//! The network is in a namespace of this process. So it disappears with the last process in this
//! namespace, and the machine's own network never changes. Host N has the address 10.77.N.2. The
//! router has the address 10.77.N.1 in the network of host N, and clients run in its namespace.
//! Routing rules drop packets silently. They never match the traffic between clients and nodes.

use crate::namespace;
use anyhow::{Context as _, Result, ensure};
use std::{fs, net::Ipv4Addr, path::PathBuf};
use test_harness::{broker::BrokerOptions, node::NodeProcess};

/// The requirements of network faults, for error messages.
pub const REQUIREMENTS: &str = "network faults need network namespaces: run as root, and install `unshare`, `nsenter`, \
                         `mount` (util-linux) and `ip` (iproute2)";
/// The packets between a host and the other hosts that are dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketLoss {
    /// Packets from the host.
    Sent,
    /// Packets to the host.
    Received,
    /// Packets in both directions.
    Both,
}

/// The virtual network. It disappears with its namespace.
#[derive(Debug)]
pub struct VirtualNetwork {
    host_count: usize,
}

/// Restarts this program in its own namespaces, unless it already runs there.
pub fn enter_network_namespaces() -> Result<()> {
    namespace::enter_new_namespaces(&["--net", "--mount"], REQUIREMENTS)
}

impl VirtualNetwork {
    /// Creates the namespaces and the links to the router.
    pub fn build(host_count: usize) -> Result<Self> {
        ensure!(
            namespace::is_in_own_namespace(),
            "this process does not run in its own namespace; call `enter` first"
        );
        // `ip netns` stores its files in /run. The new file system hides the files of other
        // programs.
        run_program("mount", &["-t", "tmpfs", "none", "/run"])?;
        run_ip("link set lo up")?;
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")
            .context("enable IP forwarding in this namespace")?;
        let net = Self { host_count };
        for index in 0..host_count {
            net.connect_host(index)?;
        }
        Ok(net)
    }

    fn connect_host(&self, index: usize) -> Result<()> {
        let name = host_name(index);
        let port = router_device(index);
        let [router, host_address] = [1, 2].map(|last| address(index, last));
        run_ip(&format!("netns add {name}"))?;
        run_ip(&format!("link add {port} type veth peer name uplink netns {name}"))?;
        run_ip(&format!("addr add {router}/24 dev {port}"))?;
        run_ip(&format!("link set {port} up"))?;
        run_ip(&format!("-n {name} addr add {host_address}/24 dev uplink"))?;
        for device in ["lo", "uplink"] {
            run_ip(&format!("-n {name} link set {device} up"))?;
        }
        run_ip(&format!("-n {name} route add default via {router}"))
    }

    /// Lets a node run on the host with this index.
    pub fn place_node(&self, index: usize, node: &mut NodeProcess) {
        let namespace = format!("--net={}", namespace_file(index).display());
        node.prefix.extend(["nsenter".into(), namespace, "--".into()]);
        node.address = address(index, 2);
        node.configure("listen.allow_insecure = true");
    }

    /// The options of a Kafka broker on the host with this index.
    pub fn broker_options(&self, index: usize) -> BrokerOptions {
        let address = Some(address(index, 2));
        let namespace = Some(namespace_file(index));
        BrokerOptions { address, namespace, ..BrokerOptions::default() }
    }

    /// Starts to drop packets of one host.
    pub fn drop_packets(&self, victim: usize, loss: PacketLoss) -> Result<()> {
        for rule in drop_rules(self.host_count, victim, loss) {
            run_ip(&format!("rule add pref {RULE_PRIORITY} {rule}"))?;
        }
        Ok(())
    }

    /// Stops dropping packets.
    pub fn stop_dropping_packets(&self) -> Result<()> {
        run_ip(&format!("rule flush pref {RULE_PRIORITY}"))
    }
}

/// The priority of the routing rules: lower than that of the router's own addresses, and higher
/// than that of the links.
const RULE_PRIORITY: u32 = 100;

/// Returns the routing rules that drop packets. Packets to the router itself match its own
/// addresses first, and packets from the router have no incoming link. So the rules never match the
/// traffic of clients.
fn drop_rules(host_count: usize, victim: usize, loss: PacketLoss) -> Vec<String> {
    match loss {
        PacketLoss::Sent => vec![format!("iif {} blackhole", router_device(victim))],
        PacketLoss::Received => {
            let others = (0..host_count).filter(|other| *other != victim);
            let victim_address = address(victim, 2);
            others
                .map(|other| format!("iif {} to {victim_address} blackhole", router_device(other)))
                .collect()
        }
        PacketLoss::Both => {
            let one_way = [PacketLoss::Sent, PacketLoss::Received].into_iter();
            one_way.flat_map(|loss| drop_rules(host_count, victim, loss)).collect()
        }
    }
}

fn host_name(index: usize) -> String {
    format!("host-{}", index + 1)
}

fn namespace_file(index: usize) -> PathBuf {
    PathBuf::from("/run/netns").join(host_name(index))
}

fn router_device(index: usize) -> String {
    format!("to-{}", host_name(index))
}

fn address(index: usize, last_byte: u8) -> Ipv4Addr {
    let number = u8::try_from(index + 1).expect("a cluster on one machine is small");
    Ipv4Addr::new(10, 77, number, last_byte)
}

fn run_ip(arguments: &str) -> Result<()> {
    run_program("ip", &arguments.split(' ').collect::<Vec<_>>())
}

fn run_program(program: &str, arguments: &[&str]) -> Result<()> {
    namespace::run_program(program, arguments, REQUIREMENTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_drop_only_packets_between_hosts() {
        assert_eq!(drop_rules(3, 1, PacketLoss::Sent), ["iif to-host-2 blackhole"]);
        let to_second =
            ["to-host-1", "to-host-3"].map(|from| format!("iif {from} to 10.77.2.2 blackhole"));
        assert_eq!(drop_rules(3, 1, PacketLoss::Received), to_second);
        assert_eq!(drop_rules(3, 1, PacketLoss::Both).len(), 3);
    }
}
