//! Sorts slices with one copy of the sorting code.
//!
//! The standard library compiles about 5 kB of code for each call of `sort_by`, and for each place
//! that collects into a `BTreeMap`. Here it sorts only positions, and the items are then moved into
//! place.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Stable sorts that behave like the slice methods whose names begin with `sort`.
pub trait StableSort<T> {
    /// Like [`slice::sort_by`].
    fn stable_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like [`slice::sort`].
    fn stable_sort(&mut self)
    where
        T: Ord,
    {
        self.stable_sort_by(T::cmp);
    }

    /// Like [`slice::sort_by_cached_key`]: the key of each item is computed once.
    fn stable_sort_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> StableSort<T> for [T] {
    fn stable_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let sources = sorted_positions(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        rearrange(sources, &mut |a, b| self.swap(a, b));
    }

    fn stable_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        let mut keys = Vec::with_capacity(self.len());
        for item in &*self {
            keys.push(key(item));
        }

        let sources = sorted_positions(keys.len(), &mut |a, b| keys[a].cmp(&keys[b]));
        rearrange(sources, &mut |a, b| self.swap(a, b));
    }
}

fn sorted_positions(count: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions: Vec<usize> = (0..count).collect();
    positions.sort_by(|&a, &b| compare(a, b));
    positions
}

/// Moves the item at `sources[n]` to position `n`, one cycle of the permutation at a time.
fn rearrange(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for first in 0..sources.len() {
        let mut target = first;
        loop {
            let source = std::mem::replace(&mut sources[target], target);
            if source == first {
                break;
            }

            swap(target, source);
            target = source;
        }
    }
}

/// Collects pairs into a map without sorting them first.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    /// Like `collect`: the last value of a repeated key wins.
    fn collect_map(self) -> BTreeMap<K, V> {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_list_is_sorted_as_the_standard_library_sorts_it() {
        for length in 0..=6 {
            for digits in 0..4_usize.pow(length) {
                let items: Vec<_> =
                    (0..length).map(|at| (digits / 4_usize.pow(at) % 4, at)).collect();
                let mut expected = items.clone();
                expected.sort_by_key(|item| item.0);

                let mut by_key = items.clone();
                by_key.stable_sort_by_key(|item| item.0);
                let mut compared = items.clone();
                compared.stable_sort_by(|a, b| a.0.cmp(&b.0));
                let mut whole = items.clone();
                whole.stable_sort();

                assert_eq!([&by_key, &compared, &whole], [&expected; 3]);
                assert_eq!(items.iter().copied().collect_map(), items.into_iter().collect());
            }
        }
    }
}
