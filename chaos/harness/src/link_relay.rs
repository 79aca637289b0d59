//! Relays the datagrams of the links between regions, so that a test can cut them while all nodes run.

use crate::node::NodeProcess;
use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

/// How soon the threads notice that the relay was dropped.
const READ_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct LinkRelay {
    is_cut: Arc<AtomicBool>,
}

impl LinkRelay {
    /// Lets other regions reach a node only through the relay. The node must not have started yet.
    pub fn add(&self, node: &mut NodeProcess) {
        let front = bind();
        let target = node.link_address();
        let is_cut = Arc::downgrade(&self.is_cut);
        node.configure(&format!("advertise.link = '{}'", front.local_addr().unwrap()));
        thread::spawn(move || {
            // Each sender gets a socket of its own, to which the node answers.
            let mut backs = BTreeMap::new();
            receive_all(&front, &is_cut, |bytes, sender| {
                let back = backs.entry(sender).or_insert_with(|| {
                    let back = bind();
                    let front = front.try_clone().unwrap();
                    let is_cut = is_cut.clone();
                    let answers = back.try_clone().unwrap();
                    thread::spawn(move || {
                        receive_all(&answers, &is_cut, |bytes, _| {
                            drop(front.send_to(bytes, sender));
                        });
                    });
                    back
                });
                drop(back.send_to(bytes, target));
            });
        });
    }

    /// While the links are cut, all datagrams are lost.
    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::Relaxed);
    }
}

fn bind() -> UdpSocket {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    socket.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
    socket
}

fn receive_all(
    socket: &UdpSocket,
    is_cut: &Weak<AtomicBool>,
    mut forward: impl FnMut(&[u8], SocketAddr),
) {
    let mut buffer = vec![0; 1 << 16];
    while let Some(is_cut) = is_cut.upgrade().map(|flag| flag.load(Ordering::Relaxed)) {
        if let Some((length, sender)) = socket.recv_from(&mut buffer).ok().filter(|_| !is_cut) {
            forward(&buffer[..length], sender);
        }
    }
}
