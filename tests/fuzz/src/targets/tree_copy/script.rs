//! Reads an input as a series of choices. After its end, each choice is the first one.

pub(super) struct Script<'a>(std::slice::Iter<'a, u8>);

impl<'a> Script<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes.iter())
    }

    /// Returns a number from 0 to `max`.
    pub fn up_to(&mut self, max: usize) -> usize {
        self.0.next().map_or(0, |byte| usize::from(*byte) % (max + 1))
    }

    /// Returns `true` for one of this many values of a byte.
    pub fn one_in(&mut self, count: usize) -> bool {
        self.up_to(count - 1) == count - 1
    }

    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.up_to(choices.len() - 1)]
    }
}
