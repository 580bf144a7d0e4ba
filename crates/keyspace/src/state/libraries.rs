//! Changes to function libraries. Listing a library's functions runs its code, which needs the whole state.

use std::sync::Arc;

use super::ShardState;
use crate::scripts::{FunctionIndex, size};

/// The names of the functions that a library registers, given its name and text; `None` if it does not load in the current format.
pub type ListFunctions = fn(&[u8], &Arc<[u8]>, &ShardState) -> Option<Vec<Vec<u8>>>;

impl ShardState {
    /// Adopts a new version (`generation`) of shard 0's libraries that differs from the current one only in the library `name`. As in
    /// `Scripts::adopt_libraries`, the size limit cannot refuse it. A `text` of `None` removes that library.
    pub fn adopt_library(
        &mut self,
        generation: u64,
        name: &[u8],
        text: Option<Arc<[u8]>>,
        list: ListFunctions,
    ) {
        self.store_library(name, text, list);
        self.scripts.generation = generation;
        self.scripts.evict_to_fit(0);
    }

    fn store_library(&mut self, name: &[u8], text: Option<Arc<[u8]>>, list: ListFunctions) {
        if let Some(mut index) = self.scripts.functions.take() {
            match &text {
                Some(text) => index.insert(name, list(name, text, self)),
                None => index.remove(name),
            }
            self.scripts.functions = index.into();
        }
        let (scripts, added) = (&mut self.scripts, size(&text));
        let removed = size(&match text {
            Some(text) => scripts.libraries.insert(name.to_vec(), text),
            None => scripts.libraries.remove(name),
        });
        scripts.bytes = scripts.bytes + added - removed;
        scripts.library_bytes = scripts.library_bytes + added - removed;
    }

    /// The index of the libraries' functions. It is built on the first call after all libraries were replaced.
    pub fn function_index(&self, list: ListFunctions) -> &FunctionIndex {
        self.scripts.functions.get_or_init(|| {
            let mut index = FunctionIndex::default();
            for (name, text) in &self.scripts.libraries {
                index.insert(name, list(name, text, self));
            }
            index
        })
    }

    /// Adds, replaces or removes one library without visiting the others; returns false if it does not fit.
    pub fn set_library(
        &mut self,
        name: &[u8],
        text: Option<Arc<[u8]>>,
        list: ListFunctions,
    ) -> bool {
        let scripts = &mut self.scripts;
        let replaced = size(scripts.libraries.get(name));
        scripts.bytes -= replaced;
        let fits = scripts.evict_to_fit(size(&text));
        scripts.bytes += replaced;
        if fits {
            self.store_library(name, text, list);
            if let generation @ 1.. = self.scripts.generation {
                self.scripts
                    .raise_generation(generation, self.keyspace.stamp);
            }
        }
        fits
    }
}
