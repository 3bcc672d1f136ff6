//! Parses option values that have a special syntax: lists and quorums.

use std::fmt;
use std::str::FromStr;

/// A comma-separated list with at least one value and no duplicates.
#[derive(Clone, PartialEq, Debug)]
pub struct List<T>(pub Vec<T>);

impl<T: FromStr<Err: fmt::Display> + PartialEq> FromStr for List<T> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse(text, str::parse)
    }
}

impl<T: PartialEq> List<T> {
    /// Parses each value of the list with the function `parse`.
    pub(super) fn parse<E: fmt::Display>(
        text: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Self, String> {
        // 1,256 may well be two values, but nobody writes a value as 000 or 050.
        let is_thousands =
            |word: &str| word.starts_with('0') && word.bytes().take_while(u8::is_ascii_digit).count() == 3;
        if text.split(',').skip(1).any(is_thousands) {
            return Err(format!(
                "{text:?} has a comma in a number, but commas separate values: write 1000 for 1,000"
            ));
        }
        let mut values = Vec::new();
        for word in text.split(',').map(str::trim) {
            let value = parse(word).map_err(|error| match word {
                "" => format!("{text:?} has an empty value: write values separated by commas, such as 1,3"),
                _ => format!("{error}"),
            })?;
            if values.contains(&value) {
                return Err(format!("{word} is given twice: name each value once"));
            }
            values.push(value);
        }
        Ok(Self(values))
    }
}

/// The quorums to measure.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Quorum {
    /// These quorums, in this order.
    List(Vec<u8>),
    /// Every quorum from 1 to the number of replicas.
    All,
}

impl FromStr for Quorum {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "all" {
            return Ok(Self::All);
        }
        // A quorum that is given twice is measured against itself, which shows how small a difference is chance.
        let numbers: Result<_, _> = text.split(',').map(|number| number.trim().parse()).collect();
        numbers
            .map(Self::List)
            .map_err(|_| format!("{text:?} is not a quorum: write a number, a list like 1,3, or all"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::units::parse_percent;

    #[test]
    fn a_list_has_each_value_once() {
        assert_eq!("1,3".parse::<List<u8>>().unwrap().0, [1, 3]);
        for text in ["", "1,,2", "1,1", "x"] {
            assert!(text.parse::<List<u8>>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_quorum_is_a_number_a_list_or_all() {
        assert_eq!("all".parse(), Ok(Quorum::All));
        assert_eq!("3, 1".parse(), Ok(Quorum::List(vec![3, 1])));
        for text in ["some", "1;2", "-1", ""] {
            assert!(text.parse::<Quorum>().unwrap_err().contains("or all"), "{text}");
        }
        assert_eq!("2,2".parse(), Ok(Quorum::List(vec![2, 2])), "a quorum can be measured against itself");
    }

    #[test]
    fn a_percentage_is_from_0_to_100() {
        assert_eq!((parse_percent("50%"), parse_percent("0.25")), (Ok(0.5), Ok(0.25)));
        for text in ["120%", "-1%", "half", "nan", "50"] {
            assert!(parse_percent(text).unwrap_err().contains("50%"), "{text}");
        }
    }

    #[test]
    fn a_number_with_a_comma_is_not_taken_for_a_list() {
        for text in ["1,000", "1,024", "1,500,000", "16,000B"] {
            assert!(text.parse::<List<String>>().unwrap_err().contains("comma in a number"), "{text}");
        }
        assert_eq!("1,256,0.5,0".parse(), Ok(List(vec![1.0, 256.0, 0.5, 0.0])));
    }
}
