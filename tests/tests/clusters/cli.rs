//! The commands of `gwctl` and `gwnode`, and the examples in the docs that use them.

mod contexts;
mod demo;
mod doc_attacks;
mod doc_commands;
pub(crate) mod doc_examples;
mod doc_exports;
mod doc_sell;
mod gwctl;
mod input_and_errors;
mod objects;
mod recipe;
mod serve;
mod text_files;
