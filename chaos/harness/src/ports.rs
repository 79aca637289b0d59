//! Finds free loopback ports for servers whose addresses must be known before they start.
//!
//! The ports are below the kernel's range for outgoing connections. Otherwise an outgoing
//! connection of any process could occupy the port of a server that is down.

use anyhow::{Context as _, Result};
use std::{
    net::{Ipv4Addr, TcpListener, UdpSocket},
    ops::Range,
    sync::atomic::{AtomicU32, Ordering},
};

/// One port each for gRPC, HTTP, peers, region links and gossip.
pub const PORTS_PER_NODE: u16 = 5;
/// The tests of the demo use lower ports. Above this range follow the ports of `atoll serve --port 0`,
/// of the clients' tests (from 27,000) and of the console's tests (from 29,000).
const PORTS: Range<u16> = 12_000..17_000;
/// `cargo xtask test` runs at most this number of tests at a time.
const TEST_SLOTS: u16 = 12;

/// The number of ports that this process has tried. It returns no port twice until it has tried the
/// whole range.
static TRIED_PORTS: AtomicU32 = AtomicU32::new(0);

/// The ports of this process. nextest gives each running test a numbered slot. Each slot has its own
/// ports, so that no test takes those of a node that another test has stopped.
fn own_ports() -> Range<u16> {
    let Ok(slot) = std::env::var("NEXTEST_TEST_GLOBAL_SLOT") else { return PORTS };
    let slot: u16 = slot.parse().expect("nextest sets a small number");
    let count = (PORTS.end - PORTS.start) / TEST_SLOTS;
    let first = PORTS.start + slot % TEST_SLOTS * count;
    first..first + count
}

/// Finds `count` consecutive free ports, and returns the first one.
pub fn find_free_ports(count: u16) -> Result<u16> {
    let ports = own_ports();
    let span = u32::from(ports.end - ports.start - count);
    // Processes that run at the same time start their search at distant ports.
    let start = std::process::id().wrapping_mul(0x9e37_79b1) % ports.len() as u32;
    let mut candidates = (0..span / u32::from(count)).filter_map(|_| {
        let tried = TRIED_PORTS.fetch_add(count.into(), Ordering::Relaxed);
        let offset = (start + tried) % ports.len() as u32;
        (offset <= span).then(|| ports.start + offset as u16)
    });
    candidates.find(|first| (*first..first + count).all(is_free)).with_context(|| {
        format!("no {count} consecutive free ports in {ports:?}; stop the processes that use them")
    })
}

/// Returns the first of the ports of a node.
pub fn free_ports() -> u16 {
    find_free_ports(PORTS_PER_NODE).unwrap()
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_blocks_are_disjoint_and_used_ports_are_not_free() {
        let first = free_ports();
        let second = free_ports();
        assert!(first.abs_diff(second) >= PORTS_PER_NODE);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, second + 2)).unwrap();
        assert!(!is_free(listener.local_addr().unwrap().port()));
        assert!(PORTS.contains(&first) && PORTS.contains(&second));
    }
}
