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

/// The arguments that select the whole workspace. Cargo chooses the features of libraries by the
/// selected packages, so commands share one build only if they all select the same.
pub const WORKSPACE: [&str; 2] = ["--locked", "--workspace"];

/// The argument that adds TLS to Kafka brokers, if the machine has OpenSSL. Without it, the test of
/// TLS says that it is skipped.
pub fn kafka_tls_argument() -> Option<&'static str> {
    let openssl = Command::new("pkg-config").args(["--exists", "openssl"]).status();
    openssl.is_ok_and(|status| status.success()).then_some("--features=kafka-tls")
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
