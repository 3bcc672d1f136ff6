//! Groups items that cannot be sorted or hashed, or whose order matters.

/// Puts each item into the first group whose first item it matches, or else into a new group. No group is empty.
pub(crate) fn group_by<T>(
    items: impl IntoIterator<Item = T>,
    matches: impl Fn(&T, &T) -> bool,
) -> Vec<Vec<T>> {
    let mut groups: Vec<Vec<T>> = Vec::new();
    for item in items {
        match groups.iter_mut().find(|group| matches(&group[0], &item)) {
            Some(group) => group.push(item),
            None => groups.push(vec![item]),
        }
    }
    groups
}
