//! Merges the nodes' pages of an archived log.

use naru_model::telemetry::{ArchivePage, ArchivedLine};

use super::merge::Cursor;

/// The oldest lines of all shares so far, or the newest for a tail.
pub struct MergedArchive {
    page: ArchivePage,
    cursor: Cursor,
    limit: usize,
    is_tail: bool,
    /// Some node has not sent its lines beyond this sequence, so those of the others wait for the next page.
    horizon: u64,
}

impl MergedArchive {
    pub fn new(cursor: Cursor, limit: usize, is_tail: bool) -> Self {
        Self { page: ArchivePage::default(), cursor, limit, is_tail, horizon: u64::MAX }
    }

    pub fn add(&mut self, node: &str, share: ArchivePage) {
        let Some(last) = share.items.last().map(|line| line.sequence) else { return };
        let ArchivePage { items, has_more, last_sequence, .. } = &mut self.page;
        *last_sequence = share.last_sequence.max(*last_sequence);
        items.extend(share.items.into_iter().map(|line| ArchivedLine { node: node.into(), ..line }));
        items.sort_by_key(|line| line.sequence);
        if self.is_tail {
            self.cursor.set(node, last);
            items.drain(..items.len().saturating_sub(self.limit));
            return;
        }
        if share.has_more {
            self.horizon = self.horizon.min(last);
        }
        *has_more |= share.has_more || items.len() > self.limit;
        items.truncate(items.partition_point(|line| line.sequence <= self.horizon).min(self.limit));
    }

    pub fn into_page(mut self, unreachable_nodes: Vec<String>) -> ArchivePage {
        for line in &self.page.items {
            self.cursor.set(&line.node, line.sequence);
        }
        ArchivePage { cursor: self.cursor.to_string(), unreachable_nodes, ..self.page }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(limit: usize, is_tail: bool, amber_has_more: bool) -> String {
        let mut merged = MergedArchive::new(Cursor::default(), limit, is_tail);
        for (node, sequences, has_more) in [("amber", [1, 3], amber_has_more), ("birch", [2, 9], false)] {
            let items = sequences.map(|sequence| ArchivedLine { sequence, ..ArchivedLine::default() }).into();
            merged.add(node, ArchivePage { items, has_more, ..ArchivePage::default() });
        }
        let page = merged.into_page(Vec::new());
        let sequences: Vec<_> = page.items.iter().map(|line| line.sequence).collect();
        format!("{sequences:?} {} {}", page.cursor, page.has_more)
    }

    #[test]
    fn only_a_tail_skips_lines() {
        assert_eq!(merged(9, false, false), "[1, 2, 3, 9] amber:3,birch:9 false");
        assert_eq!(merged(9, false, true), "[1, 2, 3] amber:3,birch:2 true");
        assert_eq!(merged(2, false, false), "[1, 2] amber:1,birch:2 true");
        assert_eq!(merged(1, true, false), "[9] amber:3,birch:9 false");
    }
}
