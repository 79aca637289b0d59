#!/usr/bin/env bash
# Builds what Atoll is installed from: a stripped binary, a Debian package, two Python wheels and a container image.
#
#   deploy/package.sh [binary] [deb] [wheel] [image]     default: all four
#
# The files go to target/package. The binary includes TLS to Kafka brokers, so the build needs pkg-config and the
# headers of OpenSSL. The package needs dpkg-dev, the wheels need pip, and the image needs Docker.
# ATOLL_BINARY names a binary that is already built.
set -euo pipefail

cd "$(dirname "${BASH_SOURCE[0]}")/.."
target="${CARGO_TARGET_DIR:-$PWD/target}"
out="$target/package"
version="$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)"

fail() { printf 'error: %s\n' "$*" >&2; exit 1; }

build_binary() {
    if [[ -z "${ATOLL_BINARY:-}" ]]; then
        pkg-config --exists openssl || fail "OpenSSL is missing: install pkg-config and libssl-dev"
        cargo build --locked --release --bin atoll --features kafka-tls
    fi
    install -D --strip "${ATOLL_BINARY:-$target/release/atoll}" "$out/atoll"
    echo "binary: $out/atoll"
}

build_deb() {
    local work="$out/deb" root="$out/deb/root" architecture libraries
    architecture="$(dpkg --print-architecture)"
    rm -rf "$work"
    install -D "$out/atoll" "$root/usr/bin/atoll"
    install -D -m 644 deploy/systemd/atoll.service "$root/lib/systemd/system/atoll.service"
    install -D -m 644 deploy/systemd/node.toml.example "$root/usr/share/doc/atoll/node.toml.example"
    install -D -m 644 LICENSE "$root/usr/share/doc/atoll/copyright"
    install -d "$root/etc/atoll" "$root/DEBIAN"
    # dpkg-shlibdeps runs only in a folder with this file.
    install -D /dev/null "$work/debian/control"
    libraries="$(cd "$work" && dpkg-shlibdeps -O root/usr/bin/atoll | sed 's/^shlibs:Depends=//')"
    cat >"$root/DEBIAN/control" <<END
Package: atoll
Version: $version
Architecture: $architecture
Maintainer: The Atoll maintainers
Depends: $libraries, ca-certificates, passwd
Section: database
Priority: optional
Description: Online feature store that runs in several regions
END
    cat >"$root/DEBIAN/postinst" <<'END'
#!/bin/sh
set -e
id atoll >/dev/null 2>&1 || useradd --system --home-dir /var/lib/atoll --shell /usr/sbin/nologin atoll
[ ! -d /run/systemd/system ] || systemctl daemon-reload
END
    chmod 755 "$root/DEBIAN/postinst"
    dpkg-deb --root-owner-group --build "$root" "$out/atoll_${version}_$architecture.deb" >/dev/null
    rm -rf "$work"
    echo "package: $out/atoll_${version}_$architecture.deb"
}

build_wheels() {
    local work="$out/wheel"
    rm -rf "$work"
    cp -r deploy/wheel "$work"
    cp "$out/atoll" Cargo.toml LICENSE "$work"
    python3 -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$out" "$work"
    rm -rf "$work"
    python3 -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir "$out" ./clients/python
    echo "wheels:" "$out/atoll_server-$version"-*.whl "$out/atoll-$version"-*.whl
}

build_image() {
    docker build --tag "atoll:$version" --tag atoll .
    echo "image: atoll:$version"
}

[[ $# -gt 0 ]] || set -- binary deb wheel image
# The tools are checked first, because the build takes long.
for kind in "$@"; do
    case "$kind" in
    binary) ;;
    deb) command -v dpkg-shlibdeps >/dev/null || fail "dpkg-shlibdeps is missing: install dpkg-dev" ;;
    wheel) python3 -m pip --version >/dev/null 2>&1 || fail "pip is missing: install python3-pip" ;;
    image) docker info >/dev/null 2>&1 || fail "Docker does not run: start it, or use 'deploy/package.sh binary deb'" ;;
    *) fail "unknown argument '$kind': use binary, deb, wheel or image" ;;
    esac
done
if [[ "$*" =~ binary|deb|wheel ]]; then build_binary; fi
if [[ " $* " == *" deb "* ]]; then build_deb; fi
if [[ " $* " == *" wheel "* ]]; then build_wheels; fi
if [[ " $* " == *" image "* ]]; then build_image; fi
