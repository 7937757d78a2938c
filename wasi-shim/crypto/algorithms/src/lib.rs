//! Cryptographic algorithms for guests.
