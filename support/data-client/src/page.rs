//! The stored form of a page: a checksum, one byte for the encoding, and the content.
//!
//! The checksum is a CRC-32 of the page's number and plain content, so a page in the wrong place fails it, too.

use crate::databases::{PAGE_BYTES, Page};

const PLAIN: u8 = 0;
const LZ4: u8 = 1;

/// A stored page whose checksum or encoding is wrong. Has its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("page {0} of the database is damaged")]
pub struct DamagedPage(pub u32);

/// Compresses the page with this number.
pub fn encode(number: u32, content: &[u8; PAGE_BYTES]) -> Page {
    let compressed = lz4_flex::block::compress(content);
    let (encoding, body) =
        if compressed.len() < PAGE_BYTES { (LZ4, &compressed[..]) } else { (PLAIN, &content[..]) };
    Page { number, data: [&checksum(number, content).to_le_bytes()[..], &[encoding], body].concat().into() }
}

/// Undoes [`encode`]. After an error, `content` is arbitrary.
pub fn decode(page: &Page, content: &mut [u8; PAGE_BYTES]) -> Result<(), DamagedPage> {
    let damaged = DamagedPage(page.number);
    let (expected, rest) = page.data.split_first_chunk::<4>().ok_or(damaged)?;
    match rest.split_first() {
        Some((&PLAIN, body)) if body.len() == PAGE_BYTES => content.copy_from_slice(body),
        Some((&LZ4, body))
            if lz4_flex::block::decompress_into(body, content).is_ok_and(|len| len == PAGE_BYTES) => {}
        _ => return Err(damaged),
    }
    if checksum(page.number, content) == u32::from_le_bytes(*expected) { Ok(()) } else { Err(damaged) }
}

fn checksum(number: u32, content: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&number.to_le_bytes());
    hasher.update(content);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::databases::MAX_STORED_PAGE_BYTES;

    #[test]
    fn a_page_round_trips_and_any_damage_is_noticed() {
        for (content, limit) in [([7; PAGE_BYTES], 64), (rand::random(), MAX_STORED_PAGE_BYTES)] {
            let (page, mut decoded) = (encode(3, &content), [0; PAGE_BYTES]);
            assert!(page.data.len() <= limit);
            assert_eq!(decode(&page, &mut decoded).map(|()| decoded), Ok(content));
            assert_eq!(decode(&Page { number: 4, ..page.clone() }, &mut decoded), Err(DamagedPage(4)));
            for length in [0, 4, 5, page.data.len() - 1] {
                let cut = Page { number: 3, data: page.data.slice(..length).into() };
                assert_eq!(decode(&cut, &mut decoded), Err(DamagedPage(3)));
            }
            let mut changed = page.data.to_vec();
            *changed.last_mut().unwrap() ^= 1;
            assert!(decode(&Page { number: 3, data: changed.into() }, &mut decoded).is_err());
        }
    }
}
