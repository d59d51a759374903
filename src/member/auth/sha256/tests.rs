use super::*;

fn hex(hash: Hash) -> String {
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn hashes_are_those_of_the_standard() {
    let abc = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    assert_eq!(hex(sha256(b"abc")), abc);
    let mut pieces = Sha256::default();
    pieces.update(b"a");
    pieces.update(b"bc");
    assert_eq!(hex(pieces.finish()), abc);
}

/// RFC 4231, test cases 2 and 6: a short key, and one that is longer than a block.
#[test]
fn tags_are_those_of_the_standard() {
    let long = [0xaa; 131];
    let cases: [(&[u8], &[u8], &str); 2] = [
        (
            b"Jefe",
            b"what do ya want for nothing?",
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843",
        ),
        (
            &long,
            b"Test Using Larger Than Block-Size Key - Hash Key First",
            "60e431591ee0b67f0d8a26aacbf5b77f8e0bc6213728c5140546040f0ee37f54",
        ),
    ];
    for (key, message, expected) in cases {
        let key = Key::new(key);
        let (begin, end) = message.split_at(3);
        let tag = key.sign(&[begin, end]);
        assert_eq!(hex(tag), expected);
        assert!(key.verify(message, &tag));
        assert!(!key.verify(begin, &tag));
    }
}
