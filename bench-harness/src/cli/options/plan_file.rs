//! Reads a plan file, which holds the output of `--dry-run`. Some editors and shells save it as UTF-16, which
//! is accepted, too.

use std::path::Path;

use quorate_command_line::text::{self, TextError};
use serde::de::IgnoredAny;

use crate::model::plan::{Case, Location, Plan};

/// Highest size of a plan file. No plan comes near it.
const BYTES_MAX: u64 = 64 << 20;

/// Reads and checks a plan. An error says where in the file the problem is.
pub(super) fn read(file: &Path) -> Result<Plan, String> {
    let advice = "name a file with the output of --dry-run";
    let text = text::read(file, BYTES_MAX).map_err(|error| match error {
        TextError::Io(error) => format!("the file cannot be read ({error}): {advice}"),
        other => other.to_string(),
    })?;
    if text.trim().is_empty() {
        return Err(format!("the file is empty: {advice}"));
    }
    let plan: Plan = serde_json::from_str(&text)
        .map_err(|error| format!("{}; {advice}", describe_parse_error(&text, &error)))?;
    plan.check_with_location().map_err(|(location, error)| match location {
        Location::WholePlan => error,
        Location::Field(name) => match line_of_field(&text, name) {
            Some(line) => format!("line {line}: {error}"),
            None => error,
        },
        Location::Case(number) => {
            let error = reads_in_percent(&plan.cases[number]).unwrap_or(error);
            match line_of_case(&text, number) {
                Some(line) => format!("the case at line {line}: {error}"),
                None => error,
            }
        }
    })?;
    Ok(plan)
}

/// Describes why the text is not a plan, with the line and the column of the error.
fn describe_parse_error(text: &str, error: &serde_json::Error) -> String {
    let reason = error.to_string();
    // `serde_json` ends its message with the line and column. They are moved to the front, as they would
    // otherwise seem to belong to the last words of the reason.
    let reason = reason.rsplit_once(" at line ").map_or(reason.as_str(), |(reason, _)| reason);
    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    let has_begun = text.trim_start().starts_with(['{', '[']) || !text.contains('{');
    let cause = json_mistake_hint(line, error).map(str::to_owned).or_else(|| match has_begun {
        true => text::stray(line).or_else(|| bad_value_hint(line, error).map(str::to_owned)),
        false => Some("a plan begins with '{', so remove all text before that".to_owned()),
    });
    let cause = cause.map_or_else(String::new, |cause| format!("; {cause}"));
    format!(
        "the file is not a plan: error at line {} column {}: {reason}{cause}",
        error.line(),
        error.column()
    )
}

/// Names the cause of an error in this line, if it is a usual mistake in JSON that is written by hand.
fn json_mistake_hint(line: &str, error: &serde_json::Error) -> Option<&'static str> {
    const SEPARATORS: [char; 4] = [',', '_', '\'', ' '];
    let reason = error.to_string();
    let expects_number =
        ["u8", "u16", "u32", "u64", "f64"].iter().any(|kind| reason.contains(&format!("expected {kind}")));
    if reason.starts_with("invalid type: string") && expects_number {
        let is_number = reason.split('"').nth(1).is_some_and(|text| text.parse::<f64>().is_ok());
        return Some(if is_number {
            "write the number without quotes"
        } else {
            "write only digits, without quotes"
        });
    }
    let (before, after) = line.split_at_checked(error.column().saturating_sub(1))?;
    if error.is_syntax() && after.starts_with(['/', '#']) {
        return Some("JSON has no comments, so remove this one");
    }
    let (left, right) = (before.trim_end_matches(SEPARATORS), after.trim_start_matches(SEPARATORS));
    let is_in_number = left.ends_with(char::is_numeric) && right.starts_with(char::is_numeric);
    let is_separated = error.is_syntax() && is_in_number && left.len() + right.len() < line.len();
    is_separated.then_some("write the number without thousands separators, and decimals after a point")
}

/// Says what to write instead of a value that JSON does not know, or that its field does not take.
fn bad_value_hint(line: &str, error: &serde_json::Error) -> Option<&'static str> {
    let reason = error.to_string();
    if !reason.starts_with("expected value") && !reason.starts_with("expected ident") {
        return None;
    }
    let value = line.get(error.column().saturating_sub(1)..)?;
    Some(if value.starts_with("null") {
        "this field cannot be null"
    } else if value.starts_with("true") || value.starts_with("false") || value.starts_with(char::is_numeric) {
        "this field takes a text in double quotes"
    } else {
        "write a number in digits, a text in double quotes, or true or false in lower case"
    })
}

/// Returns an error message if the case's share of reads is not between 0 and 1. `Plan::check` also finds
/// this mistake, but its message suggests a percentage, and plan files do not accept percentages.
fn reads_in_percent(case: &Case) -> Option<String> {
    let reads = case.load.reads;
    (!(0.0..=1.0).contains(&reads))
        .then(|| format!("\"reads\": {reads} is out of range: the file takes 0 to 1, such as 0.5 for 50 %"))
}

/// Returns the line of a field of the plan itself, such as `repeats`, counted from 1.
fn line_of_field(text: &str, name: &str) -> Option<usize> {
    let at = text.find(&format!("\"{name}\""))?;
    Some(1 + text[..at].matches('\n').count())
}

/// Returns the line on which a case of the plan begins. Lines are counted from 1, cases from 0.
fn line_of_case(text: &str, number: usize) -> Option<usize> {
    let mut at = text.find("\"cases\"")?;
    for index in 0..=number {
        at += text[at..].find('{')?;
        if index < number {
            let mut values = serde_json::Deserializer::from_str(&text[at..]).into_iter::<IgnoredAny>();
            values.next()?.ok()?;
            at += values.byte_offset();
        }
    }
    Some(1 + text[..at].matches('\n').count())
}

#[cfg(test)]
mod tests {
    use super::super::tests::plan_of;

    #[test]
    fn a_plan_that_was_printed_is_run_as_it_is() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("plan.json");
        let plan = plan_of("--quorum all --repeats 3").unwrap();
        std::fs::write(&file, plan.json()).unwrap();
        assert_eq!(plan_of(&format!("--plan {}", file.display())).unwrap(), plan);
        std::fs::write(&file, plan.json().replace("\"quorum\": 2", "\"quorum\": 9")).unwrap();
        assert!(plan_of(&format!("--plan {}", file.display())).unwrap_err().contains("change --quorum"));
        std::fs::write(&file, "{}").unwrap();
        assert!(plan_of(&format!("--plan {}", file.display())).unwrap_err().contains("is not a plan"));
    }

    #[test]
    fn a_plan_is_read_however_it_was_saved_and_refused_with_its_line() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("plan.json");
        let plan = plan_of("--quorum all").unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            plan_of(&format!("--plan {}", file.display()))
        };
        let json = plan.json();
        let utf16 = format!("\u{FEFF}{json}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        for saved in [json.replace('\n', "\r\n").into_bytes(), format!("\u{FEFF}{json}").into_bytes(), utf16]
        {
            assert_eq!(read(&saved).unwrap(), plan);
        }
        let wrong = json.replace("\"quorum\": 3", "\"quorum\": 4");
        let line = 1 + wrong.lines().take_while(|line| !line.contains("\"quorum\": 4")).count();
        let said = read(wrong.as_bytes()).unwrap_err();
        // The case begins two lines above its quorum.
        assert!(said.contains(&format!("the case at line {}: ", line - 3)), "{said}");
        for (text, cause) in [
            ("", "the file is empty"),
            ("My plan\n{}", "line 1 column 1"),
            (&json.replacen("\"quorum\": 1", "\"quorum\": \"1\"", 1), "at line"),
            (
                &json.replacen(&format!("\"repeats\": {}", plan.repeats), "\"repeats\": 0", 1),
                "line 4: --repeats 0 is out of range",
            ),
            (
                &json.replacen("\"seed\"", "”seed”", 1),
                "at line 3 column 3: key must be a string; character 3 is '”'",
            ),
        ] {
            let said = read(text.as_bytes()).unwrap_err();
            assert!(said.contains(cause) && said.starts_with("--plan "), "{said}");
        }
        for (right, wrong) in [
            ("\"warmup\": \"", "\"warmup\": \"x"),
            ("\"deadline\": \"", "\"deadline\": \"x"),
            ("\"value_bytes\": \"", "\"value_bytes\": \"x"),
        ] {
            let line = 1 + json.lines().take_while(|line| !line.contains(right)).count();
            let said = read(json.replacen(right, wrong, 1).as_bytes()).unwrap_err();
            assert!(said.contains(&format!("at line {line} ")), "{said}");
        }
        assert!(read(b"{\n\"Z\xFCrich\": 1}").unwrap_err().contains("line 2: byte 3 is 0xFC"));
    }

    #[test]
    fn usual_mistakes_in_a_plan_are_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let json = plan_of("--quorum 2").unwrap().json();
        let keys = "\"keys\": 100000";
        for (right, wrong, hint) in [
            ("{", "# My plan\n{", "JSON has no comments"),
            (keys, "// many\n\"keys\": 100000", "JSON has no comments"),
            (keys, "\"keys\": 100000 /* many */", "JSON has no comments"),
            (keys, "\"keys\": \"100000\"", "without quotes"),
            (keys, "\"keys\": 100,000", "without thousands separators"),
            (keys, "\"keys\": 100_000", "without thousands separators"),
            ("\"reads\": 0.0", "\"reads\": 0,25", "decimals after a point"),
            ("\"reads\": 0.0", "\"reads\": NaN", "write a number in digits"),
            ("\"fsync\"", "'fsync'", "a text in double quotes"),
            ("\"quorate\"", "null", "this field cannot be null"),
            ("{", "```json\n{", "remove all text before that"),
            (keys, "\"keys\": \"many\"", "write only digits"),
            (keys, "// many – really\n\"keys\": 100000", "JSON has no comments"),
            ("{", "  My plan – March\n{", "remove all text before that"),
            ("\"quorate\"", "false", "this field takes a text in double quotes"),
            ("\"reads\": 0.0", "\"reads\": 50", "\"reads\": 50 is out of range: the file takes 0 to 1"),
        ] {
            std::fs::write(&file, json.replacen(right, wrong, 1)).unwrap();
            let said = super::read(file.path()).unwrap_err();
            assert!(said.contains(hint), "{wrong}: {said}");
        }
    }
}
