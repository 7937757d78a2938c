//! Converts the two kinds of rows of `naru-data` that have gained fields: the head of a SQLite database, and a draft.
//!
//! This edits postcard's bytes, because that crate's types describe only the current format.

use bytes::Bytes;

use super::ConversionError;

const CATALOG: &str = "sqlite/.all/catalog";
const ID_BYTES: usize = 16;
/// The variants of a draft's origin. Only an import has no version.
const TRANSACTION: u8 = 0;
const IMPORT: u8 = 1;

pub fn convert(space: &str, key: &[u8], value: Bytes) -> Result<Bytes, ConversionError> {
    match key.first() {
        // The new last field says that the head has no reservation.
        Some(b'h') if space == CATALOG => Ok([&value[..], &[0]].concat().into()),
        Some(b'd') if space != CATALOG && space.starts_with("sqlite/") => {
            draft(&value).map(Bytes::from).ok_or(ConversionError::Invalid("the draft of a database"))
        }
        _ => Ok(value),
    }
}

fn draft(old: &[u8]) -> Option<Vec<u8>> {
    let (number_and_commit, rest) = old.split_at_checked(integers_len(old, 1)? + ID_BYTES)?;
    let variant = *rest.first()?;
    let version_len = if variant == IMPORT { 0 } else { integers_len(&rest[1..], 1)? + ID_BYTES };
    let (origin, rest) = rest.split_at_checked(1 + version_len)?;
    // The generation, and the numbers of parts, lists and pages.
    let (counts, rest) = rest.split_at_checked(integers_len(rest, 4)?)?;
    let (&is_abandoned, rest) = rest.split_last()?;
    // A restore filled a generation of its own, as an import does. It cannot go on, so the collector deletes its rows.
    let (origin, is_abandoned) =
        if matches!(variant, TRANSACTION | IMPORT) { (origin, is_abandoned) } else { (&[IMPORT][..], 1) };
    // The new field after the counts is a lower bound of the draft's size.
    Some([number_and_commit, origin, counts, &[0], rest, &[is_abandoned]].concat())
}

/// The length of the first `count` integers. The last byte of each is below 0x80.
fn integers_len(bytes: &[u8], count: usize) -> Option<usize> {
    bytes.iter().enumerate().filter(|(_, byte)| **byte < 0x80).nth(count - 1).map(|(index, _)| index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draft_gains_its_size_and_a_restore_becomes_an_abandoned_import() {
        let (start, version) = ([&[0x81, 1][..], &[0xee; 16]].concat(), [&[7][..], &[0xdd; 16]].concat());
        let (counts, rest) = ([5, 1, 0, 0x80, 2], [9, 0, 0xff, 3]);
        let transaction = [&[0][..], &version].concat();
        for (old, new, is_abandoned) in [
            (transaction.clone(), transaction, 0),
            (vec![1], vec![1], 0),
            ([&[2][..], &version].concat(), vec![1], 1),
        ] {
            let stored = [&start[..], &old, &counts, &rest, &[0]].concat();
            let converted = convert("sqlite/shop/default", b"d", stored.into()).unwrap();
            assert_eq!(converted, [&start[..], &new, &counts, &[0], &rest, &[is_abandoned]].concat());
        }
    }
}
