//! How a hash is stored: as one value of the kind [`HASH`](crate::ValueKind::HASH).
//!
//! ```text
//! format   u8, now 1
//! fields   up to the end of the value, in the order in which they were added: name, value
//!          each of these is its length as a varint of postcard, and its bytes
//! ```

const FORMAT: u8 = 1;

/// Returns the value that holds these names with their values.
pub fn encode<'a>(fields: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> Vec<u8> {
    let mut stored = vec![FORMAT];
    for part in fields.flat_map(|(name, value)| [name, value]) {
        postcard::to_extend(&part.len(), &mut stored).expect("a vector has room");
        stored.extend_from_slice(part);
    }
    stored
}

/// Returns the names and values in a value; none if it is no hash of this format.
pub fn decode(stored: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let mut fields = Vec::new();
    visit(stored, |name, value| fields.push((name, value))).map(|()| fields)
}

/// Shows each name and value, without allocating. Returns none if the value is no hash of this format.
pub fn visit<'a>(stored: &'a [u8], mut field: impl FnMut(&'a [u8], &'a [u8])) -> Option<()> {
    let mut rest = stored.strip_prefix(&[FORMAT])?;
    while !rest.is_empty() {
        let (name, value);
        ((name, value), rest) = postcard::take_from_bytes(rest).ok()?;
        field(name, value);
    }
    Some(())
}

/// How many bytes a field adds to the value.
#[inline]
pub fn field_bytes(name: &[u8], value: &[u8]) -> usize {
    [name, value].iter().map(|part| part.len() + part.len().max(1).ilog2() as usize / 7 + 1).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_has_the_bytes_of_its_format_and_nothing_else_is_a_hash() {
        let fields: Vec<(&[u8], &[u8])> = vec![(b"b", &[7; 128]), (b"", b"x")];
        let stored = encode(fields.iter().copied());
        assert_eq!(stored, [&[1, 1, b'b', 0x80, 1][..], &[7; 128], &[0, 1, b'x']].concat());
        assert_eq!(
            stored.len(),
            1 + fields.iter().map(|(name, value)| field_bytes(name, value)).sum::<usize>()
        );
        assert_eq!(decode(&stored), Some(fields));
        for other in [&stored[..stored.len() - 1], &[2], &[]] {
            assert_eq!(decode(other), None);
        }
    }
}
