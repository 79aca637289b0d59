//! Runs cargo commands in the root of the workspace.

use std::{path::Path, process::Command};

/// A command for the cargo that started this program, so that both use the same toolchain.
pub fn cargo(root: &Path, arguments: &[&str]) -> Command {
    let program = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(program);
    command.current_dir(root).args(arguments);
    remove_package_variables(&mut command);
    command
}

/// The arguments that select the whole workspace. They include TLS to Kafka brokers if the machine
/// has OpenSSL; otherwise its test says that it is skipped.
pub fn workspace_arguments() -> Vec<&'static str> {
    let openssl = Command::new("pkg-config").args(["--exists", "openssl"]).status();
    let mut arguments = vec!["--locked", "--workspace"];
    if openssl.is_ok_and(|status| status.success()) {
        arguments.push("--features=kafka-tls");
    }
    arguments
}

/// Removes the variables that describe the package of this program from the command's environment.
/// The build script of `ring` depends on them, so `ring` and all that needs it would be built again.
pub fn remove_package_variables(command: &mut Command) {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(name);
        }
    }
}
