//! Values that count only if they occur exactly once, such as the lines of some headers.

/// Returns the only item, or `None` if there are none or several.
pub(crate) fn single<T>(items: impl IntoIterator<Item = T>) -> Option<T> {
    let mut items = items.into_iter();
    let first = items.next()?;
    items.next().is_none().then_some(first)
}
