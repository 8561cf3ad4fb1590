//! R19: a token shows whether it belongs to a reader.

use redlatch_core::internal::Lock;
use redlatch_core::internal::wire::{ACQUIRE, SHARED};
use redlatch_core::wire::{Compare, Dialect, Form, Keys, Wire, WireError};
use redlatch_core::{Config, Instant, Op, Quorum, Token, Ttl};

fn first_op(change: fn(Config) -> Config) -> Op {
    let (quorum, ttl) = (Quorum::of(1).expect("a node"), Ttl::LIMIT);
    let mut lock = Lock::new(change(Config::new(quorum, ttl).expect("a legal ttl")));
    lock.acquire(Instant::ZERO, [7; 16], None).expect("an idle lock");
    lock.poll_command().expect("an acquire").op
}

#[test]
fn only_readers_use_the_script_of_readers_and_the_longest_name_fits() {
    let name = [b'x'; 1_024];
    let wire = Wire::new(Keys::new(&[&name]).unwrap(), Dialect::SCRIPTS).unwrap();
    for (op, script) in [(first_op(Config::shared), SHARED), (first_op(|it| it), ACQUIRE)] {
        let mut buffer = vec![0; wire.buffer_len()];
        let args = wire.encode(&op, Form::Sha1, &mut buffer).unwrap();
        assert_eq!(args.as_slice()[1], script.sha1.as_bytes());
    }
}

#[test]
fn the_plain_dialect_has_no_readers() {
    let plain = Dialect::Plain { compare: Compare::Script };
    let wire = Wire::new(Keys::new(&[b"db"]).unwrap(), plain).unwrap();
    let error = wire.encode(&first_op(Config::shared), Form::Sha1, &mut [0; 512]).err();
    assert_eq!(error, Some(WireError::Shared));
}

#[test]
fn no_other_mark_is_taken_for_a_reader() {
    let reserved = Token::new([7; 16], 0);
    for token in [reserved, reserved.done(), Token::revoking([7; 16]), Token::READERS] {
        assert!(!token.is_shared());
    }
}
