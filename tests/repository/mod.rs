//! Checks of the files of this repository: its layers, its documents, and the inputs that fuzzers have found.
mod coverage;
mod formats;
mod fuzz_corpus;
mod settings;
mod structure;
mod tidy;
