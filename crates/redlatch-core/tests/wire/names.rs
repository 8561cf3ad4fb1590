//! Valid resource names, and the cluster slots of their keys.

use std::sync::LazyLock;

use redlatch_core::wire::{Dialect, Form, Keys, KeysError, Wire};
use redlatch_core::{Op, Token, Ttl};

use crate::{TOKEN, acquire_fenced, seal};

/// The lookup table of CRC-16/XMODEM.
static TABLE: LazyLock<Vec<u16>> = LazyLock::new(|| {
    let shifted = |crc: u32, _| (crc << 1) ^ if crc & 0x8000 != 0 { 0x1_1021 } else { 0 };
    (0..256).map(|byte| (0..8).fold(byte << 8, shifted) as u16).collect()
});

/// Computes the slot of `key` from the Redis Cluster specification, independently of the code under
/// test: with a table-driven CRC-16/XMODEM, and string methods to find the hash tag.
fn slot(key: &[u8]) -> u16 {
    let hashed = match key.split(|&byte| byte == b'{').next() {
        Some(before) if before.len() < key.len() => {
            let after = &key[before.len() + 1..];
            match after.split(|&byte| byte == b'}').next() {
                Some(tag) if tag.len() < after.len() && !tag.is_empty() => tag,
                _ => key,
            }
        }
        _ => key,
    };
    let crc = hashed
        .iter()
        .fold(0_u16, |crc, &byte| (crc << 8) ^ TABLE[usize::from((crc >> 8) as u8 ^ byte)]);
    crc & 0x3FFF
}

/// Returns the slot that the crate computes for `key`. To get it, pairs `key` with a key in another
/// slot, and reads the slot from the resulting error.
fn seen_slot(key: &[u8]) -> u16 {
    for other in [b"a".as_slice(), b"b"] {
        if let Err(KeysError::Slots { first, .. }) = Keys::new(&[key, other]) {
            return first;
        }
    }
    panic!("{key:?} is in the slots of both a and b");
}

/// The replies of Redis 7.0.15 to `CLUSTER KEYSLOT`. The first is also in the specification.
const KNOWN_SLOTS: [(&str, u16); 15] = [
    ("123456789", 12_739),
    ("foo", 12_182),
    ("bar", 5_061),
    ("user1000", 3_443),
    ("{user1000}.following", 3_443),
    ("{user1000}.followers", 3_443),
    // Empty braces are no tag. Otherwise the first tag counts, up to the first closing brace.
    ("foo{}{bar}", 8_363),
    ("foo{{bar}}zap", 4_015),
    ("{bar", 4_015),
    ("foo{bar}{zap}", 5_061),
    ("foo{bar", 15_278),
    ("foo}bar{", 11_073),
    ("{}", 15_257),
    ("}{", 12_793),
    ("hello", 866),
];

#[test]
fn slots_are_those_of_redis_cluster() {
    for (key, slot) in KNOWN_SLOTS {
        assert_eq!(seen_slot(key.as_bytes()), slot, "{key}");
        assert_eq!(self::slot(key.as_bytes()), slot, "{key}, by the test");
    }
}

/// These names are reserved, so that a lock cannot collide with the library's own keys, such as a
/// fence key or the restart guard's marker.
#[test]
fn names_of_the_library_s_own_keys_are_rejected() {
    for name in ["redlatch:run_id", "redlatch:quarantine", "redlatch:fence:{report}"] {
        let rejected = Keys::new(&[b"report", name.as_bytes()]).unwrap_err();
        assert_eq!(rejected, KeysError::Reserved { index: 1 });
        assert!(rejected.to_string().contains("choose another"), "{rejected}");
    }
}

/// Generates names of random bytes, some of them with many braces.
fn random_names(count: usize) -> Vec<Vec<u8>> {
    let mut random = fastrand::Rng::with_seed(0x5EED);
    println!("seed {:#x}", random.get_seed());
    (0..count)
        .map(|index| {
            let len = random.usize(1..=24);
            let alphabet: &[u8] = if index % 2 == 0 { b"{}ab:" } else { b"" };
            let mut byte = || match alphabet {
                [] => random.u8(..),
                letters => letters[random.usize(..letters.len())],
            };
            (0..len).map(|_| byte()).collect()
        })
        .collect()
}

#[test]
fn slots_are_right_for_random_names() {
    for name in random_names(20_000) {
        if name != b"a" && name != b"b" {
            assert_eq!(seen_slot(&name), slot(&name), "{name:?}");
        }
    }
}

/// R15: one script handles the lock key and the fence key, so they must be in one slot. No two
/// resources share a fence key, except `b` and `{b}`, whose fences then rise together.
#[test]
fn a_fence_key_is_in_the_slot_of_its_resource() {
    let mut fence_keys = std::collections::BTreeMap::new();
    let mut rejected = 0;
    for name in random_names(20_000) {
        let keys = Keys::new(&[&name]).unwrap();
        let wire = Wire::new(keys, Dialect::SCRIPTS).unwrap();
        let mut buffer = [0; 512];
        match wire.encode(&seal(), Form::Sha1, &mut buffer) {
            Ok(args) => {
                assert_eq!(keys.check_fence_keys(), Ok(()));
                let [_, _, _, resource, fence_key, ..] = args.as_slice() else { panic!("short") };
                assert_eq!(*resource, name);
                assert_eq!(slot(fence_key), slot(&name), "{name:?}: {fence_key:?}");
                assert!(fence_key.starts_with(b"redlatch:fence:"));
                let bare = name.strip_prefix(b"{").and_then(|name| name.strip_suffix(b"}"));
                let resource = bare.filter(|bare| !bare.contains(&b'}')).unwrap_or(&name);
                let before = fence_keys.insert(fence_key.to_vec(), resource.to_vec());
                assert!(before.is_none_or(|before| before == resource), "{fence_key:?}");
            }
            Err(error) => {
                rejected += 1;
                assert_eq!(error, KeysError::FenceSlot { index: 0 }.into());
                assert_eq!(keys.check_fence_keys(), Err(KeysError::FenceSlot { index: 0 }));
                assert!(name.contains(&b'}'), "{name:?}");
            }
        }
    }
    assert!(rejected > 1_000, "names with stray braces are drawn");
    assert!(fence_keys.len() > 8_000);
}

#[test]
fn names_are_keys_byte_for_byte() {
    let name: &[u8] = b"\x00\xff any bytes\r\n";
    let wire = Wire::new(Keys::new(&[name]).unwrap(), Dialect::SCRIPTS).unwrap();
    let mut buffer = [0; 256];
    let args = wire.encode(&acquire_fenced(), Form::Sha1, &mut buffer).unwrap();
    assert_eq!(args.as_slice()[3], name);
    assert_eq!(args.as_slice()[5], TOKEN.to_hex());
}

#[test]
fn limits_of_keys_are_kept_and_explained() {
    let longest = vec![b'x'; Keys::MAX_NAME];
    let too_long = vec![b'x'; Keys::MAX_NAME + 1];
    let nine: Vec<Vec<u8>> = (0..9).map(|index| format!("{{o}}{index}").into_bytes()).collect();
    let nine: Vec<&[u8]> = nine.iter().map(Vec::as_slice).collect();
    assert_eq!(Keys::new(&[&longest]).unwrap().names(), [longest.as_slice()]);
    assert_eq!(Keys::new(&nine[..8]).unwrap().names(), &nine[..8], "in the order given");

    let (stock, invoice) = (slot(b"stock"), slot(b"invoice"));
    let table: [(&[&[u8]], KeysError, &str); 6] = [
        (&[], KeysError::Count { count: 0 }, "a lock takes 1 to 8"),
        (&nine, KeysError::Count { count: 9 }, "a lock takes 1 to 8"),
        (&[b""], KeysError::Length { index: 0, len: 0 }, "it must have 1 to 1024"),
        (
            &[b"{x}", &too_long],
            KeysError::Length { index: 1, len: 1025 },
            "the name of resource 2 has 1025 bytes",
        ),
        (&[b"a", b"a"], KeysError::Duplicate { index: 1 }, "name each one once"),
        (
            &[b"stock", b"invoice"],
            KeysError::Slots { index: 1, slot: invoice, first: stock },
            "the same hash tag as the first, a part in braces, as in {order:7}:stock",
        ),
    ];
    for (names, expected, help) in table {
        let error = Keys::new(names).unwrap_err();
        assert_eq!(error, expected);
        assert!(error.to_string().contains(help), "{error}");
    }
    let fence = Keys::new(&[b"a}"]).unwrap().check_fence_keys().unwrap_err();
    for help in ["resource 1", "give it a hash tag", "lock it without a fence"] {
        assert!(fence.to_string().contains(help), "{fence}");
    }
}

#[test]
fn the_copy_of_a_mark_begins_with_the_name_of_its_run_and_shares_its_slot() {
    let (token, ttl) = (Token::new([7; 16], 1), Ttl::from_millis(1_000).unwrap());
    for (name, expected) in [
        ("job@1", Some("job@1#done{job@1}")),
        ("{a}:job@1", Some("{a}:job@1#done")),
        ("{job@1}", Some("{job@1}#done")),
        ("job", None),
        ("a{b@1", None),
        ("a{}b@1", None),
    ] {
        let wire = Wire::new(Keys::new(&[name.as_bytes()]).unwrap(), Dialect::SCRIPTS).unwrap();
        let mut buffer = vec![0; wire.buffer_len()];
        let mark = wire.encode(&Op::Mark { token, ttl, is_fill: false }, Form::Sha1, &mut buffer);
        let mark = mark.unwrap();

        let copy = (mark.as_slice()[2] == b"2").then_some(mark.as_slice()[4]);
        assert_eq!(copy, expected.map(str::as_bytes));
        assert!(copy.is_none_or(|copy| slot(copy) == slot(name.as_bytes())));
    }
}
