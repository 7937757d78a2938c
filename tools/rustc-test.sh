#!/usr/bin/env bash
# Builds a program that Rust 1.95 optimises wrongly, with the checkout's settings for cargo. It must work. See rustc.sh.
set -euo pipefail
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir "$work/src"
printf '[package]\nname = "probe"\nedition = "2024"\n' >"$work/Cargo.toml"
cat >"$work/src/main.rs" <<'RUST'
#[expect(dead_code)]
enum Part { Text(std::borrow::Cow<'static, str>), Plain(std::borrow::Cow<'static, str>), List, End }

struct Reader { parts: Vec<Part>, next: usize }

impl Reader {
    fn skip_end(&mut self) -> bool {
        let is_end = matches!(self.parts[self.next], Part::End);
        self.next += usize::from(is_end);
        is_end
    }

    #[inline(never)]
    fn skip_list(&mut self) {
        self.next += 1;
        while !self.skip_end() {
            self.skip_list();
        }
    }
}

fn main() {
    let parts = std::hint::black_box(vec![Part::List, Part::List, Part::End, Part::End]);
    let mut reader = Reader { parts, next: 0 };
    reader.skip_list();
    assert_eq!(reader.next, 4, "the compiler makes wrong code: is tools/rustc.sh replaced by RUSTC_WRAPPER?");
}
RUST
cargo run --quiet --release --manifest-path "$work/Cargo.toml" --target-dir "$work/target"
