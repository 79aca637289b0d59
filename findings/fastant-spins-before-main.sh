#!/usr/bin/env bash
# fastant 0.1.11, on x86-64 Linux with a stable time stamp counter: a program that contains a call of this crate spins for at
# least 20 ms before `main` begins, even if the call never runs. The crate often arrives unnoticed, for
# example as a dependency of the cache foyer 0.22.6, and then slows down each start of a command-line tool.
#
# The crate measures the counter's frequency in a constructor. It spins for rounds of 10 ms until two rounds agree.
#
# Output seen:
#   with std::time::Instant: the fastest of 20 runs takes less than 20 ms
#   with fastant::Instant: the fastest of 20 runs takes 20 ms or more
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
export CARGO_TARGET_DIR="$folder/target"

mkdir src
printf '[package]\nname = "idle"\nversion = "0.1.0"\nedition = "2024"\n[workspace]\n[dependencies]\nfastant = "=0.1.11"\n' >Cargo.toml

expect() { # expect CLOCK RESULT
    # Without an argument, the program does nothing.
    echo "fn main() { if std::env::args().len() > 1 { println!(\"{:?}\", $1::now()); } }" >src/main.rs
    cargo build --quiet --release
    local result="20 ms or more" started
    for _ in {1..20}; do
        started="${EPOCHREALTIME/[.,]/}"
        target/release/idle
        if ((${EPOCHREALTIME/[.,]/} - started < 20000)); then result="less than 20 ms"; fi
    done
    echo "with $1: the fastest of 20 runs takes $result"
    [[ $result == "$2" ]]
}
expect std::time::Instant "less than 20 ms"
expect fastant::Instant "20 ms or more"
