//! Tells the quick build, which `cargo build` makes by default, from the release build.

/// Whether this program was built without `--release`.
pub const IS_QUICK_BUILD: bool = cfg!(debug_assertions);

/// What a quick build says when it starts a server, and below its version. `benches` recognizes the
/// quick builds of other commits by this text.
pub const QUICK_BUILD_NOTE: &str = "This is a quick build, which is many times slower than a release build. \
    For benchmarks and production, build with --release.";

/// The text of `atoll --version`.
pub fn describe_version() -> &'static str {
    let version = env!("CARGO_PKG_VERSION");
    if IS_QUICK_BUILD { format!("{version}\n{QUICK_BUILD_NOTE}").leak() } else { version }
}
