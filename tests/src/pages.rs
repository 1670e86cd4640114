//! Reads the pages of the documentation for tests: code blocks and inline code.
use std::{fs, path::Path};

/// Files and folders whose Markdown pages are read.
const PAGES: [&str; 5] = ["README.md", "CONTRIBUTING.md", "benches", "docs", "node/shop/README.md"];

/// A page of the documentation.
#[derive(Clone, Debug)]
pub struct Page {
    /// Path from the root of the repository.
    pub name: String,
    /// The whole text.
    pub text: String,
}

/// A fenced code block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block<'a> {
    /// Language after the opening fence: `sh`, `rust`, `text`; empty if there is none.
    pub language: &'a str,
    /// Lines with their line numbers in the page, from 1.
    pub lines: Vec<(usize, &'a str)>,
}

/// Reads all pages of the repository at `root`.
pub fn of(root: &Path) -> Vec<Page> {
    let mut pages = Vec::new();
    for name in PAGES {
        visit(root, &root.join(name), &mut pages);
    }
    assert!(pages.len() > PAGES.len(), "only {} pages found under {}", pages.len(), root.display());
    pages
}

fn visit(root: &Path, path: &Path, pages: &mut Vec<Page>) {
    if path.is_dir() {
        let entries = fs::read_dir(path).expect("a folder of the repository");
        let mut entries: Vec<_> = entries.map(|entry| entry.expect("a listed file").path()).collect();
        entries.sort();
        entries.iter().for_each(|entry| visit(root, entry, pages));
    } else if path.extension().is_some_and(|extension| extension == "md") {
        let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let name = path.strip_prefix(root).expect("found below the root").display().to_string();
        pages.push(Page { name, text });
    }
}

/// Returns the code blocks of a page.
pub fn blocks(text: &str) -> Vec<Block<'_>> {
    let (mut blocks, mut open): (Vec<Block<'_>>, bool) = (Vec::new(), false);
    for (number, line) in (1..).zip(text.lines()) {
        if let Some(language) = line.trim_start().strip_prefix("```") {
            if !open {
                blocks.push(Block { language: language.trim(), lines: Vec::new() });
            }
            open = !open;
        } else if let (true, Some(block)) = (open, blocks.last_mut()) {
            block.lines.push((number, line));
        }
    }
    blocks
}

/// Returns the inline code (text in backticks) outside of code blocks.
pub fn quoted(text: &str) -> Vec<String> {
    let mut fenced = false;
    let mut prose = String::new();
    for line in text.lines() {
        let is_fence = line.trim_start().starts_with("```");
        fenced ^= is_fence;
        prose += if fenced || is_fence { "" } else { line.trim() };
        prose.push('\n');
    }
    // Inline code may span a line break, but not a paragraph.
    let quoted = prose.split("\n\n").flat_map(|paragraph| paragraph.split('`').skip(1).step_by(2));
    quoted.map(|quoted| quoted.replace('\n', " ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn code_blocks_are_separated_from_inline_code() {
        let text = "Run `a`:\n\n```sh\na --b   # why\n```\nthen `c\nd` or `e`\n ```\n  picture `f`\n  ```\n";
        let block = |language, lines| Block { language, lines };
        assert_eq!(blocks(text), [block("sh", vec![(4, "a --b   # why")]), block("", vec![(9, "  picture `f`")])]);
        assert_eq!(quoted(text), ["a", "c d", "e"]);
    }
}
