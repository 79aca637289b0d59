//! The environment of a node's process: its IP address, its network namespace, and a preloaded
//! library.

use std::{
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::Command,
};
use test_harness::broker::BrokerOptions;

/// A library that overrides functions of the C library (`LD_PRELOAD`). An environment variable
/// tells it the path of a control file, which it reads.
#[derive(Debug, Clone, PartialEq, Eq)]
struct PreloadedLibrary {
    library: PathBuf,
    variable: &'static str,
    control_file: PathBuf,
}

/// The environment of a node's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeHost {
    address: Ipv4Addr,
    namespace: Option<PathBuf>,
    preloaded_library: Option<PreloadedLibrary>,
    small_filesystem: Option<PathBuf>,
    max_open_files: Option<u32>,
}

impl NodeHost {
    /// The loopback interface of this machine.
    pub const fn loopback() -> Self {
        Self {
            address: Ipv4Addr::LOCALHOST,
            namespace: None,
            preloaded_library: None,
            small_filesystem: None,
            max_open_files: None,
        }
    }

    /// A network namespace, given by its file. The node has `address` in it.
    pub fn in_namespace(namespace: PathBuf, address: Ipv4Addr) -> Self {
        Self { address, namespace: Some(namespace), ..Self::loopback() }
    }

    /// The same host, with the data directory on the small file system at `disk`. See
    /// [`crate::full_disk`].
    #[must_use]
    pub fn with_small_disk(self, disk: PathBuf) -> Self {
        Self { small_filesystem: Some(disk), ..self }
    }

    /// The same host, but the node can open at most this number of files and connections.
    #[must_use]
    pub fn with_max_open_files(self, max_open_files: u32) -> Self {
        Self { max_open_files: Some(max_open_files), ..self }
    }

    /// Loopback, with slow disk syncs while the file `switch` exists. See [`crate::slow_disk`].
    pub fn with_slow_syncs(library: PathBuf, switch: PathBuf) -> Self {
        Self::loopback().with_preloaded_library(library, SLOW_SYNC_VARIABLE, switch)
    }

    /// The same host, but its clock deviates by the offset in the file `offset_file`. See
    /// [`crate::regions`].
    #[must_use]
    pub fn with_clock_offset(self, library: PathBuf, offset_file: PathBuf) -> Self {
        self.with_preloaded_library(library, CLOCK_OFFSET_VARIABLE, offset_file)
    }

    fn with_preloaded_library(
        self,
        library: PathBuf,
        variable: &'static str,
        file: PathBuf,
    ) -> Self {
        let preloaded = Some(PreloadedLibrary { library, variable, control_file: file });
        Self { preloaded_library: preloaded, ..self }
    }

    pub const fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// The small file system with the data directory, if the node has one.
    pub fn small_filesystem(&self) -> Option<&Path> {
        self.small_filesystem.as_deref()
    }

    /// The options of a Kafka broker on this host.
    pub fn broker_options(&self) -> BrokerOptions {
        BrokerOptions {
            address: Some(self.address),
            namespace: self.namespace.clone(),
            ..BrokerOptions::default()
        }
    }

    /// Wraps a command so that it runs in the network namespace of this host.
    pub fn wrap_command(&self, program: Command) -> Command {
        match &self.namespace {
            Some(namespace) => {
                wrap_in("nsenter", format!("--net={}", namespace.display()), &program)
            }
            None => program,
        }
    }

    /// Returns the command that runs `atoll serve` with a configuration file on this host.
    pub(super) fn serve_command(&self, mut atoll: Command, config_file: &Path) -> Command {
        if let Some(preloaded) = &self.preloaded_library {
            atoll.env("LD_PRELOAD", &preloaded.library);
            atoll.env(preloaded.variable, &preloaded.control_file);
        }
        if let Some(limit) = self.max_open_files {
            atoll = wrap_in("prlimit", format!("--nofile={limit}"), &atoll);
        }
        let mut command = self.wrap_command(atoll);
        command.args(["serve", "--config"]).arg(config_file);
        command
    }
}

/// The environment variable with the path of the switch file. Syncs are slow while this file
/// exists.
const SLOW_SYNC_VARIABLE: &str = "CHAOS_SLOW_SYNC";
/// The environment variable with the path of the file that contains the clock offset.
const CLOCK_OFFSET_VARIABLE: &str = "CHAOS_CLOCK_OFFSET";

/// Wraps a command in `nsenter` or `prlimit`. These programs replace themselves with the command by
/// `exec`, so signals reach the command.
fn wrap_in(program: &str, option: String, command: &Command) -> Command {
    let mut wrapper = Command::new(program);
    wrapper.arg(option).arg("--").arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapper.env(name, value),
            None => wrapper.env_remove(name),
        };
    }
    wrapper
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command_line(command: &Command) -> Vec<String> {
        std::iter::once(command.get_program())
            .chain(command.get_args())
            .map(|word| word.to_string_lossy().into_owned())
            .collect()
    }

    #[test]
    fn serve_command_follows_the_host() {
        let serve_command_on =
            |host: NodeHost| host.serve_command(Command::new("/a/atoll"), Path::new("x.toml"));
        let expected_on_loopback = ["/a/atoll", "serve", "--config", "x.toml"];
        assert_eq!(command_line(&serve_command_on(NodeHost::loopback())), expected_on_loopback);
        let slow = NodeHost::with_slow_syncs("/l.so".into(), "/on".into());
        assert_eq!(command_line(&serve_command_on(slow.clone())), expected_on_loopback);
        let variables: Vec<_> =
            serve_command_on(slow).get_envs().map(|(name, _)| name.to_owned()).collect();
        assert_eq!(variables, [SLOW_SYNC_VARIABLE, "LD_PRELOAD"]);
        let host_in_namespace =
            NodeHost::in_namespace("/run/netns/n1".into(), Ipv4Addr::new(10, 1, 1, 2));
        let expected = ["nsenter", "--net=/run/netns/n1", "--"].into_iter();
        let expected: Vec<&str> = expected
            .chain(["prlimit", "--nofile=1024", "--"])
            .chain(expected_on_loopback)
            .collect();
        let limited_host = host_in_namespace.with_max_open_files(1_024);
        assert_eq!(command_line(&serve_command_on(limited_host)), expected);
    }
}
