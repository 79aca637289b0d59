//! Runs the program `sim` in separate processes. The runs of one process are serial, and tokio's
//! task ids, which are counted per process, would change the traces of later runs.

use std::process::{Child, Command, Stdio};

/// Starts `sim region` or `sim regions` for `seed_count` seeds from `first_seed` on.
pub fn start_sim(
    subcommand: &str,
    first_seed: u64,
    seed_count: u64,
    extra_arguments: &[&str],
) -> Child {
    Command::new(env!("CARGO_BIN_EXE_sim"))
        .args([subcommand, "--seed", &first_seed.to_string()])
        .args(["--seeds", &seed_count.to_string()])
        .args(extra_arguments)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary `sim` was built with the tests")
}

/// Waits for a process, which must succeed, and returns its standard output.
pub fn wait_for_output(child: Child) -> String {
    let output = child.wait_with_output().expect("a started process can be waited for");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}\n{error}");
    text
}

/// The directory for the node logs of failed seeds.
pub fn failure_dir() -> String {
    let folder = std::env::temp_dir().join("atoll-histories");
    let folder = folder.to_str();
    folder.expect("the temporary directory has a UTF-8 path").to_owned()
}
