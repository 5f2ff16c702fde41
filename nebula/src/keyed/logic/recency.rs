//! The idle objects, in the order in which they became idle.

/// A doubly linked list of small numbers. Each operation takes constant time.
#[derive(Debug, Default)]
pub(super) struct Recency {
    links: Vec<Links>,
    oldest: Option<u32>,
    newest: Option<u32>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Links {
    older: Option<u32>,
    newer: Option<u32>,
}

impl Recency {
    #[inline]
    pub(super) fn oldest(&self) -> Option<u32> {
        self.oldest
    }

    /// Adds a number that is not in the list.
    #[inline]
    pub(super) fn push(&mut self, id: u32) {
        if self.links.len() <= id as usize {
            self.links.resize(id as usize + 1, Links::default());
        }
        let older = self.newest.replace(id);
        if let Some(links) = self.links(Some(id)) {
            *links = Links { older, newer: None };
        }
        match self.links(older) {
            Some(older) => older.newer = Some(id),
            None => self.oldest = Some(id),
        }
    }

    /// Removes a number that is in the list.
    #[inline]
    pub(super) fn remove(&mut self, id: u32) {
        let Some(&mut Links { older, newer }) = self.links(Some(id)) else { return };
        match self.links(older) {
            Some(links) => links.newer = newer,
            None => self.oldest = newer,
        }
        match self.links(newer) {
            Some(links) => links.older = older,
            None => self.newest = older,
        }
    }

    #[inline]
    fn links(&mut self, id: Option<u32>) -> Option<&mut Links> {
        self.links.get_mut(id? as usize)
    }
}
