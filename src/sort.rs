//! Stable sorting with one copy of the algorithm.
//!
//! The standard library compiles its sort again for every element type and comparison, at about 6 KB each.
//! These methods sort positions with a single copy, and then move the elements.

use std::cmp::Ordering;

/// Stable sorts for slices, with the same results as `sort`, `sort_by` and `sort_by_key`.
pub(crate) trait StableSort<T> {
    /// Sorts with a comparison function.
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Sorts in ascending order.
    fn order(&mut self)
    where
        T: Ord,
    {
        self.order_by(T::cmp);
    }

    /// Sorts by a key, which is computed once for each element.
    fn order_by_key<K: Ord>(&mut self, key: impl FnMut(&T) -> K);
}

impl<T> StableSort<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let positions = sorted_positions(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        rearrange(positions, &mut |a, b| self.swap(a, b));
    }

    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        let mut keys = Vec::with_capacity(self.len());
        for element in &*self {
            keys.push(key(element));
        }
        let positions = sorted_positions(self.len(), &mut |a, b| keys[a].cmp(&keys[b]));
        rearrange(positions, &mut |a, b| self.swap(a, b));
    }
}

/// Returns, for each place in the sorted slice, the current position of the element that belongs there.
#[inline(never)]
fn sorted_positions(length: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions: Vec<usize> = (0..length).collect();
    positions.sort_by(|&a, &b| compare(a, b));
    positions
}

/// Moves each element to its place by following the cycles of the permutation.
#[inline(never)]
fn rearrange(mut positions: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..positions.len() {
        let mut place = start;
        loop {
            let from = std::mem::replace(&mut positions[place], place);
            if from == start {
                break;
            }
            swap(place, from);
            place = from;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_slice_is_sorted_like_the_standard_stable_sort() {
        for length in 0..=6 {
            for number in 0..4_usize.pow(length) {
                let given: Vec<(usize, u32)> = (0..length).map(|at| ((number >> (2 * at)) & 3, at)).collect();
                let [mut expected, mut by_key, mut by, mut plain] = [(); 4].map(|()| given.clone());
                expected.sort_by_key(|pair| pair.0);
                by_key.order_by_key(|pair| pair.0);
                by.order_by(|a, b| a.0.cmp(&b.0));
                plain.order();
                assert_eq!([&by_key, &by, &plain], [&expected; 3], "{given:?}");
            }
        }
    }
}
