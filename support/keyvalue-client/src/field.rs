//! Functions for `#[serde(with)]`. They encode the [`Bytes`] in a field as a [`Payload`], and bound the length of lists.

use bytes::Bytes;
use naru_guest_store_client::{Payload, bounded};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::DeserializeOwned};

use crate::operation::MAX_BATCH_KEYS;

/// The type of a field that contains values.
pub trait Field {
    type Encoded: Serialize + DeserializeOwned;

    fn to_encoded(&self) -> Self::Encoded;
    fn from_encoded(encoded: Self::Encoded) -> Self;
}

#[derive(Serialize, Deserialize)]
#[serde(bound(deserialize = "T: Deserialize<'de>"))]
pub struct Batch<T>(#[serde(deserialize_with = "batch")] Vec<T>);

pub fn serialize<S: Serializer, T: Field>(field: &T, serializer: S) -> Result<S::Ok, S::Error> {
    field.to_encoded().serialize(serializer)
}

pub fn deserialize<'de, D: Deserializer<'de>, T: Field>(deserializer: D) -> Result<T, D::Error> {
    T::Encoded::deserialize(deserializer).map(T::from_encoded)
}

/// Decodes a list of up to [`MAX_BATCH_KEYS`] items.
pub fn batch<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<Vec<T>, D::Error> {
    bounded::list_up_to(MAX_BATCH_KEYS, deserializer)
}

impl Field for Bytes {
    type Encoded = Payload;

    fn to_encoded(&self) -> Self::Encoded {
        Payload(self.clone())
    }
    fn from_encoded(encoded: Self::Encoded) -> Self {
        encoded.0
    }
}

impl Field for Option<Bytes> {
    type Encoded = Option<Payload>;

    fn to_encoded(&self) -> Self::Encoded {
        self.clone().map(Payload)
    }
    fn from_encoded(encoded: Self::Encoded) -> Self {
        encoded.map(Bytes::from_encoded)
    }
}

impl Field for (String, Bytes) {
    type Encoded = (String, Payload);

    fn to_encoded(&self) -> Self::Encoded {
        (self.0.clone(), self.1.to_encoded())
    }
    fn from_encoded(encoded: Self::Encoded) -> Self {
        (encoded.0, Bytes::from_encoded(encoded.1))
    }
}

impl<T: Field> Field for Vec<T> {
    type Encoded = Batch<T::Encoded>;

    fn to_encoded(&self) -> Self::Encoded {
        Batch(self.iter().map(T::to_encoded).collect())
    }
    fn from_encoded(encoded: Self::Encoded) -> Self {
        encoded.0.into_iter().map(T::from_encoded).collect()
    }
}
