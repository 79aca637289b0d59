//! Machines of a cluster: folders with the settings and data of one node each.

use serde_json::Value as Json;
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    os::unix::fs::{PermissionsExt, symlink},
    path::PathBuf,
    process::{Command, Stdio},
};
use tempfile::TempDir;
use test_harness::{
    ports::free_ports,
    process::{CommandOutput, wait_for},
};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Runs a command on another machine, whose folder stands for `/etc/atoll`.
const SSH: &str = r#"#!/bin/bash
export MACHINE="$1"
shift
exec "${@//\/etc\/atoll/$MACHINES/$MACHINE}"
"#;
const SCP: &str = r#"#!/bin/bash
machine="${2%%:*}" path="${2#*:}"
exec cp "$1" "${path/\/etc\/atoll/$MACHINES/$machine}"
"#;
const SUDO: &str = "#!/bin/bash\nexec \"$@\"\n";
/// Starts and stops the node's process, as the systemd unit does.
const SYSTEMCTL: &str = r#"#!/bin/bash
cd "$MACHINES/$MACHINE"
is_running() { grep -qs '^State:.[^Z]' "/proc/$(cat pid)/status"; }
stop() {
    is_running || return 0
    kill -TERM "$(cat pid)"
    while is_running; do sleep 0.1; done
}
start() {
    atoll serve --config node.toml < /dev/null > /dev/null 2>> log &
    echo $! > pid
}
case "$1" in
start) start ;;
stop | disable) stop ;;
restart) stop; start ;;
*) exit 2 ;;
esac
"#;

/// The machines of one cluster. Their processes end when this is dropped.
pub struct Machines {
    dir: TempDir,
    /// The first of five ports of each machine.
    ports: BTreeMap<String, u16>,
}

impl Drop for Machines {
    fn drop(&mut self) {
        for machine in self.ports.keys() {
            self.kill(&[machine]);
            if std::thread::panicking() {
                let log = fs::read_to_string(self.file(machine, "log")).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let last = lines.len().saturating_sub(20);
                eprintln!("the log of {machine} ends with\n{}", lines[last..].join("\n"));
            }
        }
    }
}

impl Machines {
    /// Creates machines from the example of a settings file, which names the first three.
    pub fn new(names: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let scripts = dir.path().join("bin");
        fs::create_dir_all(&scripts).unwrap();
        fs::create_dir_all(dir.path().join("work")).unwrap();
        symlink(env!("CARGO_BIN_EXE_atoll"), scripts.join("atoll")).unwrap();
        for (name, text) in [("ssh", SSH), ("scp", SCP), ("sudo", SUDO), ("systemctl", SYSTEMCTL)] {
            let script = scripts.join(name);
            fs::write(&script, text).unwrap();
            fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        }
        let ports = names.iter().map(|name| ((*name).to_owned(), free_ports()));
        let machines = Self { dir, ports: ports.collect() };
        for name in names {
            machines.write_settings(name);
        }
        machines
    }

    /// Ends the processes of these machines without warning.
    pub fn kill(&self, machines: &[&str]) {
        for machine in machines {
            let pid = fs::read_to_string(self.file(machine, "pid")).unwrap_or_default();
            // The id of a process that has ended may belong to another one now.
            let folder = fs::canonicalize(format!("/proc/{}/cwd", pid.trim()));
            if folder.ok() == fs::canonicalize(self.file(machine, "")).ok() {
                let _ = Command::new("kill").args(["-KILL", pid.trim()]).output();
            }
        }
    }

    fn write_settings(&self, name: &str) {
        let example = fs::read_to_string(format!("{ROOT}/deploy/systemd/node.toml.example"));
        let dir = self.dir.path().join(name);
        fs::create_dir_all(&dir).unwrap();
        let dir = dir.to_str().unwrap();
        let (region, _) = name.split_once('-').unwrap();
        // The example has the addresses of eu-1 and the peer addresses of all three nodes.
        let (head, listen) = example.as_ref().unwrap().split_once("[listen]").unwrap();
        let listen = self.replace_addresses(&listen.replace("10.0.1.11", &format!("<{name}>")));
        let settings = format!("{}[listen]{listen}", self.replace_addresses(head));
        let settings = settings
            .replace("name = \"eu-1\"", &format!("name = \"{name}\""))
            .replace("region = \"eu\"", &format!("region = \"{region}\""))
            .replace("zone = \"eu-a\"", &format!("zone = \"{name}\""))
            .replace("/var/lib/atoll", &format!("{dir}/data"))
            .replace("/etc/atoll", dir)
            // With a large limit, the free space of the tester's disk would count.
            .replace("800GiB", "4GiB")
            + "segment_bytes = \"8MiB\"\n";
        fs::write(self.file(name, "node.toml"), settings).unwrap();
    }

    /// Replaces the addresses of the pages and of the example by those of the machines.
    pub fn replace_addresses(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (name, first_port) in &self.ports {
            let number = name.rsplit('-').next().unwrap();
            let hosts = [format!("<{name}>"), format!("10.0.1.1{number}")];
            // Only the nodes of region eu have addresses in the pages.
            let hosts = hosts.iter().take(1 + usize::from(name.starts_with("eu")));
            for host in hosts {
                for offset in 0..5 {
                    let address = format!("127.0.0.1:{}", first_port + offset);
                    text = text.replace(&format!("{host}:{}", 6570 + offset), &address);
                }
            }
        }
        text
    }

    /// The path of a file on a machine.
    pub fn file(&self, machine: &str, name: &str) -> PathBuf {
        self.dir.path().join(machine).join(name)
    }

    /// The directory in which commands run.
    pub fn work_dir(&self) -> PathBuf {
        self.dir.path().join("work")
    }

    /// The gateways of these machines, as `ATOLL_GATEWAY`.
    pub fn gateways(&self, machines: &[&str]) -> String {
        let address = |name: &&str| format!("https://127.0.0.1:{}", self.ports[*name]);
        machines.iter().map(address).collect::<Vec<_>>().join(",")
    }

    /// Runs commands with bash, as a person who has followed `how-to/create-a-cluster.md` does.
    pub fn run(&self, gateways: &str, commands: &str) -> CommandOutput {
        let scripts = self.dir.path().join("bin");
        let path = std::env::var("PATH").unwrap();
        let work = self.work_dir();
        let token = fs::read_to_string(work.join("first-admin-token")).unwrap_or_default();
        let authority = work.join("authority.pem");
        let connection = authority.exists().then(|| {
            [
                ("ATOLL_GATEWAY", OsString::from(gateways)),
                ("ATOLL_CA_FILE", authority.into_os_string()),
            ]
        });
        let output = Command::new("bash")
            .args(["-e", "-c", &self.replace_addresses(commands)])
            .current_dir(&work)
            .env("PATH", format!("{}:{path}", scripts.display()))
            .env("MACHINES", self.dir.path())
            .env_remove("ATOLL_GATEWAY")
            .env("ATOLL_TOKEN", token.trim())
            // A secure cluster has its authority from the start.
            .envs(connection.into_iter().flatten())
            .stdin(Stdio::null())
            .output();
        output.unwrap().into()
    }

    /// Waits until a command prints JSON for which `condition` returns a value.
    pub fn wait_for_json<T>(
        &self,
        gateways: &str,
        command: &str,
        condition: impl Fn(&[Json]) -> Option<T>,
    ) -> T {
        wait_for(command, || {
            let output = self.run(gateways, &format!("atoll --output json {command}"));
            let records = output.stdout.lines().map(serde_json::from_str);
            condition(&records.collect::<Result<Vec<Json>, _>>().ok()?)
        })
    }
}
