//! Suggests corrections for misspelled words.

/// Returns the word that is closest to `written`, provided that at most a third of the letters differ. One
/// wrong letter is always accepted.
pub fn nearest<'w>(written: &str, words: impl Iterator<Item = &'w str>) -> Option<&'w str> {
    // No valid word is longer than this, and the cost of the comparison grows with both lengths.
    let begins: String = written.chars().take(64).collect();
    let near = |word: &&str| {
        let wrong = strsim::osa_distance(&begins, word);
        (wrong <= (written.chars().count().max(word.chars().count()) / 3).max(1)).then_some(wrong)
    };
    words.filter_map(|word| near(&word).map(|wrong| (wrong, word))).min().map(|(_, word)| word)
}
