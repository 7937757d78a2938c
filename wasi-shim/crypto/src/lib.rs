//! Cryptography for guests that are interpreters.
