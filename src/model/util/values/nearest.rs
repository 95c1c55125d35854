//! Suggests corrections for misspelled words.

/// Returns the word that is closest to `written`, provided that at most a third of the letters
/// differ. One wrong letter is always accepted.
pub fn nearest<'w>(written: &str, words: impl Iterator<Item = &'w str>) -> Option<&'w str> {
    // No valid word is longer than this, and the cost of the comparison grows with both lengths.
    let begins: String = written.chars().take(64).collect();
    let compared = begins.chars().count();
    let length = written.chars().count();
    let mut letters = [0; SLOTS];
    for letter in begins.chars() {
        letters[slot_of(letter)] += 1;
    }

    let near = |word: &&str| {
        let word_length = word.chars().count();
        let allowed = (length.max(word_length) / 3).max(1);

        // Each letter of the longer word that has no partner needs an edit. That rules most words
        // out cheaply.
        let needed = compared.max(word_length).saturating_sub(allowed);
        if compared.min(word_length) < needed || count_shared(letters, word) < needed {
            return None;
        }

        Some(strsim::osa_distance(&begins, word)).filter(|wrong| *wrong <= allowed)
    };

    words.filter_map(|word| near(&word).map(|wrong| (wrong, word))).min().map(|(_, word)| word)
}

/// The number of counters for letters. Letters that share a counter only make the estimate less
/// strict.
const SLOTS: usize = 128;

fn slot_of(letter: char) -> usize {
    letter as usize % SLOTS
}

/// Returns how many letters of `word` can each be paired with one of the counted `letters`.
fn count_shared(mut letters: [u8; SLOTS], word: &str) -> usize {
    let mut shared = 0;
    for slot in word.chars().map(slot_of) {
        shared += usize::from(letters[slot] > 0);
        letters[slot] = letters[slot].saturating_sub(1);
    }
    shared
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_rules_out_no_word_that_is_close_enough() {
        let words = [
            "",
            "a",
            "ab",
            "ba",
            "aab",
            "áb",
            "Restart",
            "Retsart",
            "Restaaart",
            "RestartSec",
            "tratseR",
        ];

        for written in words {
            for word in words {
                let allowed = (written.chars().count().max(word.chars().count()) / 3).max(1);
                let is_close = strsim::osa_distance(written, word) <= allowed;
                assert_eq!(
                    nearest(written, [word].into_iter()).is_some(),
                    is_close,
                    "{written} {word}"
                );
            }
        }
    }
}
