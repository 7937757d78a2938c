//! Malformed input for the tests of parsers. It is the same in every run.

/// The largest number in the variable-length encoding of postcard and protobuf.
const MAX_VARINT: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01";

/// All truncations of `valid`, and copies in which one byte is left out, changed, or replaced by a huge number.
pub fn mutations(valid: &[u8]) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for (index, byte) in valid.iter().enumerate() {
        let (before, after) = (&valid[..index], &valid[index + 1..]);
        let (next, previous) = ([byte.wrapping_add(1)], [byte.wrapping_sub(1)]);
        let replacements: [&[u8]; 8] =
            [b"", b"\0", b"\x7f", b"\xff", &next, &previous, MAX_VARINT, &[b'9'; 19]];
        all.push(before.to_vec());
        all.extend(replacements.map(|replacement| [before, replacement, after].concat()));
    }
    all
}
