#!/usr/bin/env bash
# librdkafka 2.12.1, as rdkafka-sys 4.10.0 builds it: `configure` leaves out `-g` if MKL_NO_DEBUG_SYMBOLS is "y", and
# declares that as a variable of the environment. Setting it there has no effect, because `configure` first overwrites
# it with its default. Only the option `--disable-debug-symbols` works, and the crate has no way to pass it.
#
# Remedy: CFLAGS=-g0, which comes after `-g` on the compiler's command line.
#
# Output seen:
#   variable: with -g
#   option: without -g
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"

mkdir src
touch src/lib.rs
cat >Cargo.toml <<'TOML'
[package]
name = "symbols"
version = "0.1.0"
edition = "2024"
[workspace]
[dependencies]
rdkafka-sys = { version = "=4.10.0", default-features = false }
TOML
cargo vendor --quiet >/dev/null

configure() {
    local name="$1"
    shift
    cp -r vendor/rdkafka-sys/librdkafka "$name"
    (cd "$name" && "$@" >/dev/null)
    if grep -Eq '^CPPFLAGS.*[[:space:]]-g( |$)' "$name/Makefile.config"; then
        echo "$name: with -g"
    else
        echo "$name: without -g"
    fi
}
{
    configure variable env MKL_NO_DEBUG_SYMBOLS=y ./configure
    configure option ./configure --disable-debug-symbols
} | tee output
diff - output <<'END'
variable: with -g
option: without -g
END
