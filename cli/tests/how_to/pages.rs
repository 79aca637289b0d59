//! The command blocks of the operations pages.

use std::fs;

const DOCS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs");
const BLOCK_BEGIN: &str = "```sh";
/// Pages with tests of their own. The checks of the clients, the console and the chart run those that need Python, and
/// `cli/tests/ingest.rs` runs the one that needs Kafka.
const PAGES_WITH_OWN_TESTS: [&str; 12] = [
    "batch-features.md",
    "count-events.md",
    "from-chronon.md",
    "from-feast.md",
    "kubernetes.md",
    "monitor-a-model.md",
    "read-kafka-topics.md",
    "serve-a-model.md",
    "ship-to-production.md",
    "sync-a-warehouse.md",
    "train-a-model.md",
    "use-the-console.md",
];

/// A command block: its page, without `.md`, and its text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandBlock {
    pub page: String,
    pub text: String,
}

/// The blocks that no test has taken yet.
pub struct CommandBlocks(Vec<CommandBlock>);

impl CommandBlocks {
    /// Reads the blocks of all pages for operators.
    pub fn read() -> Self {
        let how_to = fs::read_dir(format!("{DOCS}/how-to")).unwrap();
        let mut files: Vec<_> = how_to
            .map(|entry| entry.unwrap().path())
            .filter(|path| !PAGES_WITH_OWN_TESTS.iter().any(|page| path.ends_with(page)))
            .collect();
        files.sort();
        let mut blocks = Vec::new();
        for file in files {
            let page = file.file_stem().unwrap().to_str().unwrap();
            let text = fs::read_to_string(&file).unwrap();
            let mut lines = text.lines();
            while let Some(line) = lines.next() {
                if line.trim_start() != BLOCK_BEGIN {
                    continue;
                }
                let commands = lines.by_ref().take_while(|line| line.trim() != "```");
                blocks.push(CommandBlock {
                    page: page.to_owned(),
                    text: commands.map(|line| format!("{line}\n")).collect(),
                });
            }
        }
        Self(blocks)
    }

    /// Takes the first block of a page that contains a command.
    #[track_caller]
    pub fn take(&mut self, page: &str, command: &str) -> String {
        let is_wanted = |block: &CommandBlock| block.page == page && block.text.contains(command);
        let index = self.0.iter().position(is_wanted);
        let index = index.unwrap_or_else(|| panic!("{page}.md has no block with {command:?}"));
        self.0.remove(index).text
    }

    /// Fails if there are blocks that no test has run.
    #[track_caller]
    pub fn expect_none(self) {
        assert_eq!(self.0, [], "run these blocks in `runbooks.rs`");
    }
}
