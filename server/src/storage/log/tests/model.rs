//! A random test that compares the log with a vector.

use proptest::prelude::*;

use super::*;

#[derive(Clone, Debug)]
enum Step {
    Append(u64),
    Truncate(u64),
    Drop(u64),
    Mark,
    Reopen,
    Tear(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (1..60u64).prop_map(Step::Append),
        2 => (0..80u64).prop_map(Step::Truncate),
        1 => (0..100u64).prop_map(Step::Drop),
        1 => Just(Step::Mark),
        1 => Just(Step::Reopen),
        1 => (0..40_000usize).prop_map(Step::Tear),
    ];
    prop::collection::vec(step, 1..60)
}

/// Removes the end of the last batch in the newest segment if it contains entries, as a crash may. Returns
/// the first removed index.
fn tear(directory: &Path, cut: usize, base: Index) -> Option<Index> {
    let file = segment_files(directory).pop()?;
    let mut bytes = fs::read(&file).unwrap();
    let (starts, end) = batches(&bytes);
    let start = *starts.last()?;
    let (header, _) = BatchHeader::decode(&bytes[start..])?;
    // The entries in a checkpoint were durable, so no crash removes them.
    if header.count == 0 || header.index <= base {
        return None;
    }
    bytes[(start + cut % (end - start))..].fill(0);
    fs::write(&file, bytes).unwrap();
    Some(header.index)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    #[ignore = "slow: tries many random cases"]
    fn the_log_is_a_vector_whatever_happens(steps in steps()) {
        let directory = tempfile::tempdir().unwrap();
        let mut log = open(directory.path()).0;
        let mut model: Vec<(Term, Index)> = Vec::new();
        let mut base = 0;
        for (term, step) in (1..).zip(steps) {
            let last = model.len() as u64;
            match step {
                Step::Append(count) => {
                    append(&mut log, term, last + 1..=last + count);
                    model.extend(indexes(term, last + 1..=last + count));
                }
                Step::Truncate(back) => {
                    let after = last.saturating_sub(back).max(base);
                    log.truncate(after).unwrap();
                    model.truncate(after as usize);
                }
                Step::Drop(back) => {
                    base = last.saturating_sub(back).max(base);
                    log.drop_before(base + 1).unwrap();
                }
                Step::Mark => log.mark(0).unwrap(),
                Step::Reopen => {
                    drop(log);
                    log = open_at(directory.path(), base).unwrap().0;
                }
                Step::Tear(cut) => {
                    drop(log);
                    if let Some(first) = tear(directory.path(), cut, base)
                    {
                        model.truncate(first as usize - 1);
                    }
                    log = open_at(directory.path(), base).unwrap().0;
                }
            }
            let reader = log.reader();
            prop_assert_eq!(log.last(), model.len() as u64);
            prop_assert!(reader.first() <= base + 1);
            prop_assert_eq!(contents(&reader), &model[reader.first() as usize - 1..]);
        }
    }
}
