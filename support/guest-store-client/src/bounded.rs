//! Decodes lists of a bounded length. An empty item takes a byte or two in a message, but dozens in memory.

use std::{fmt, marker::PhantomData};

use serde::{Deserialize, Deserializer, de};

/// More than any valid list has, so that a request just beyond a limit gets the error that names it.
const MAX_ITEMS: usize = 4096;

/// For `#[serde(deserialize_with)]`.
pub fn list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    list_up_to(MAX_ITEMS, deserializer)
}

/// Fails if the list has more than `max_items`.
pub fn list_up_to<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    max_items: usize,
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_seq(ListVisitor { max_items, item: PhantomData })
}

struct ListVisitor<T> {
    max_items: usize,
    item: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> de::Visitor<'de> for ListVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "at most {} items", self.max_items)
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, mut sequence: A) -> Result<Vec<T>, A::Error> {
        let mut items = Vec::with_capacity(sequence.size_hint().unwrap_or_default().min(self.max_items));
        while let Some(item) = sequence.next_element()? {
            if items.len() == self.max_items {
                return Err(de::Error::invalid_length(self.max_items + 1, &self));
            }
            items.push(item);
        }
        Ok(items)
    }
}
