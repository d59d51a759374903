//! A queue in which users take turns.
//!
//! Whoever sends many passwords for one user delays only the logins of this user.

use std::collections::{HashMap, VecDeque};

/// See the module documentation.
pub(super) struct Turns<T> {
    max: usize,
    len: usize,
    /// What waits for each user, the oldest first. No queue is empty.
    waiting: HashMap<String, VecDeque<T>>,
    /// The users in `waiting`, the next one first.
    order: VecDeque<String>,
}

impl<T> Turns<T> {
    /// A queue for up to `max` items.
    pub(super) fn new(max: usize) -> Turns<T> {
        Turns { max, len: 0, waiting: HashMap::new(), order: VecDeque::new() }
    }

    /// Adds an item for a user. If the queue is full, returns one that has no place: the newest of the
    /// user with the most items.
    pub(super) fn push(&mut self, user: &str, item: T) -> Option<T> {
        let removed = if self.len < self.max {
            None
        } else {
            let own = self.waiting.get(user).map_or(0, VecDeque::len);
            let longest = self.waiting.values_mut().max_by_key(|items| items.len());
            // Another user must remain with at least as many items as this one.
            let Some(longest) = longest.filter(|items| items.len() > own + 1) else {
                return Some(item);
            };
            self.len -= 1;
            longest.pop_back()
        };
        self.len += 1;
        match self.waiting.get_mut(user) {
            Some(items) => items.push_back(item),
            None => {
                self.waiting.insert(user.to_owned(), VecDeque::from([item]));
                self.order.push_back(user.to_owned());
            }
        }
        removed
    }

    /// Takes the oldest item of the next user.
    pub(super) fn pop(&mut self) -> Option<T> {
        let user = self.order.pop_front()?;
        let items = self.waiting.get_mut(&user)?;
        let item = items.pop_front();
        if items.is_empty() {
            self.waiting.remove(&user);
        } else {
            self.order.push_back(user);
        }
        self.len -= 1;
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_take_turns() {
        let mut turns = Turns::new(10);
        for (user, item) in
            [("a", "a1"), ("a", "a2"), ("a", "a3"), ("b", "b1"), ("c", "c1"), ("b", "b2")]
        {
            assert_eq!(turns.push(user, item), None);
        }
        let order: Vec<_> = std::iter::from_fn(|| turns.pop()).collect();
        assert_eq!(order, ["a1", "b1", "c1", "a2", "b2", "a3"]);
        assert!(turns.len == 0 && turns.waiting.is_empty() && turns.order.is_empty());
    }

    #[test]
    fn who_waits_for_most_gives_way_when_the_queue_is_full() {
        let mut turns = Turns::new(4);
        for item in ["a1", "a2", "a3", "a4"] {
            assert_eq!(turns.push("a", item), None);
        }
        assert_eq!(turns.push("a", "a5"), Some("a5"));
        assert_eq!(turns.push("b", "b1"), Some("a4"));
        assert_eq!(turns.push("b", "b2"), Some("a3"));
        assert_eq!(turns.push("b", "b3"), Some("b3"));
        let removed = turns.push("c", "c1").expect("one has no place");
        assert!(["a2", "b2"].contains(&removed), "{removed}");
        assert_eq!(turns.push("c", "c2"), Some("c2"));
        let order: Vec<_> = std::iter::from_fn(|| turns.pop()).collect();
        assert_eq!(order[..3], ["a1", "b1", "c1"]);
        assert_eq!(order.len(), 4);
    }
}
