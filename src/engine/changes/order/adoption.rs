//! Continues the order of an apply that an earlier engine has begun.

use crate::Engine;
use crate::changes::apply::ApplyToken;
use crate::records::child::ChildIndex;

impl Engine {
    /// Orders the work that is left in a tree that has just been adopted.
    pub(crate) fn order_adopted_tree(&mut self, root: ChildIndex) {
        let keys = ApplyToken::default();
        let order = self.plan_round(root, &keys, None);

        // Only a supervisor with an outdated process has got its part, and a one-shot has no
        // process.
        for member in order.members.iter().filter(|it| it.is_oneshot && it.was_queued) {
            let supervisor = self.paths[member.path].parent;
            if self.must_hold_part(&order, supervisor)
                && let Some(child_index) = self.paths[supervisor].child
            {
                self.post_apply_part(child_index, &keys);
            }
        }

        // Even a single supervisor does not know the order of the starts that it has restored.
        self.follow_order(order);
    }
}
