//! Translates between the real client's tokens and the harness's tokens.
//!
//! The checker needs the harness's nonces, but the real client derives its nonce from a random
//! number. So the harness embeds the index of the acquire in that number, and extracts the index
//! from each token that the client sends:
//!
//! ```text
//! the random number of acquire 3:      00 00 00 00 03 xx xx xx
//! the client's nonce:              ... 00 00 00 00 03
//! ```

use redlatch_core::{Op, Token};
use redlatch_node::Nonce;

use super::variation::random_bits;
use crate::dice::mix;

/// The client copies this many upper bytes of its random number to the end of a nonce.
const INDEX_BYTES: usize = 5;

/// Maps the client's tokens to the harness's tokens, which identify the client and its acquire.
#[derive(Default)]
pub(super) struct Tokens {
    /// One entry for each acquire of this process.
    acquires: Vec<Nonces>,
}

/// The two nonces of one acquire.
struct Nonces {
    harness: Nonce,
    /// `None` until the client has sent a command.
    client: Option<Nonce>,
}

impl Tokens {
    /// Adds an acquire, and returns the random number that the client must draw for it. The
    /// number's upper bytes are the index of the acquire.
    pub(super) fn add(&mut self, nonce: Nonce) -> u64 {
        let index = self.acquires.len() as u64;
        self.acquires.push(Nonces { harness: nonce, client: None });

        let index_bits = INDEX_BYTES as u32 * u8::BITS;
        let upper_bytes = index << (u64::BITS - index_bits);
        // The remaining bytes stay random: they are a hash of the nonce.
        let lower_bytes = mix(random_bits(&nonce)) >> index_bits;
        upper_bytes | lower_bytes
    }

    /// Returns the harness's nonce of the latest acquire.
    pub(super) fn latest(&self) -> Option<Nonce> {
        self.acquires.last().map(|nonces| nonces.harness)
    }

    /// Returns the client's nonce for the harness's `nonce`, if the client has sent it yet.
    pub(super) fn client_nonce(&self, nonce: &Nonce) -> Option<Nonce> {
        self.acquires.iter().rfind(|nonces| nonces.harness == *nonce)?.client
    }

    /// Returns the harness's token for a token of the client.
    pub(super) fn translate(&self, token: &Token) -> Option<Token> {
        let nonces = self.acquires.get(acquire_index(&token.nonce()))?;
        Some(Token::new(nonces.harness, token.attempt()))
    }

    /// Replaces the client's token in `op`, and remembers its nonce.
    pub(super) fn translate_op(&mut self, mut op: Op) -> Op {
        let token = op.token_mut();
        if let Some(nonces) = self.acquires.get_mut(acquire_index(&token.nonce())) {
            nonces.client = Some(token.nonce());
            *token = Token::new(nonces.harness, token.attempt());
        }
        op
    }
}

/// Reads the index of the acquire from the end of a client's nonce, as a big-endian number.
fn acquire_index(nonce: &Nonce) -> usize {
    let bytes = &nonce[nonce.len() - INDEX_BYTES..];
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}
