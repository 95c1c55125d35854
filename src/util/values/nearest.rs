//! Suggests corrections for misspelled words.

/// Returns the word that is closest to `written`, provided that at most a third of the letters differ. One
/// wrong letter is always accepted.
pub fn nearest<'w>(written: &str, words: impl Iterator<Item = &'w str>) -> Option<&'w str> {
    // No valid word is longer than this, and the cost of the comparison grows with both lengths.
    let begins: String = written.chars().take(64).collect();
    let letters = begins.chars().fold(0, |letters, letter| letters | bit_of(letter));
    let compared = begins.chars().count();
    let length = written.chars().count();

    let near = |word: &&str| {
        let word_length = word.chars().count();
        let allowed = (length.max(word_length) / 3).max(1);

        // Each letter that is missing or in excess needs an edit. That rules most words out cheaply.
        let missing = word.chars().filter(|letter| letters & bit_of(*letter) == 0).count();
        if missing + compared.saturating_sub(word_length) > allowed {
            return None;
        }

        Some(strsim::osa_distance(&begins, word)).filter(|wrong| *wrong <= allowed)
    };

    words.filter_map(|word| near(&word).map(|wrong| (wrong, word))).min().map(|(_, word)| word)
}

fn bit_of(letter: char) -> u128 {
    1 << (u32::from(letter) % u128::BITS)
}
