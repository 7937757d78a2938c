#!/usr/bin/env bash
# Cargo runs the compiler through this script (.cargo/config.toml). It turns off one optimisation that makes wrong code before
# Rust 1.96.1: rust-lang/rust#158206, and docs/concepts/decisions/release-build.md. Delete it when `rust-version` is that or newer.
# Dash would drop the variables of cargo that have a hyphen in their name.
# usage: rustc.sh RUSTC [ARGUMENT...]
case " $* " in
  *" opt-level="[123sz]" "*)
    case $("$1" -V) in
      "rustc 1.95."* | "rustc 1.96.0"*)
        # The flag is unstable.
        RUSTC_BOOTSTRAP=1 exec "$@" -Zmir-enable-passes=-SimplifyComparisonIntegral
        ;;
    esac
    ;;
esac
exec "$@"
