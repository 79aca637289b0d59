//! Finds objects and features by words in their names, descriptions, tags and owners.
//!
//! There is no index: a pass over 25,000 features takes a few milliseconds.

use super::{
    object::ObjectInfo,
    source::Source,
    state::{Entity, Feature, Registry, Service, View},
};
use proto::{id::ProjectId, name::Name};

/// An object of any kind, or a feature.
#[derive(Debug, Clone, Copy)]
pub enum RegistryItem<'a> {
    View(&'a View),
    Service(&'a Service),
    Entity(&'a Entity),
    Source(&'a Source),
    Stream(&'a View),
    Feature(&'a View, &'a Feature),
}

/// How well something matches; the best comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    ExactName,
    StartOfName,
    InName,
    InOtherText,
}

impl<'a> RegistryItem<'a> {
    /// The results of [`Self::kind`], in the order in which equal matches are listed.
    pub const KINDS: [&'static str; 6] =
        ["view", "service", "entity", "source", "stream", "feature"];

    /// The registry stores streams among its views.
    pub const fn view_or_stream(view: &'a View) -> Self {
        if view.stream.is_some() { Self::Stream(view) } else { Self::View(view) }
    }

    pub const fn kind(self) -> &'static str {
        Self::KINDS[self.kind_index()]
    }

    const fn kind_index(self) -> usize {
        match self {
            Self::View(_) => 0,
            Self::Service(_) => 1,
            Self::Entity(_) => 2,
            Self::Source(_) => 3,
            Self::Stream(_) => 4,
            Self::Feature(..) => 5,
        }
    }

    pub const fn project(self) -> ProjectId {
        match self {
            Self::View(view) | Self::Stream(view) | Self::Feature(view, _) => view.project,
            Self::Service(service) => service.project,
            Self::Entity(entity) => entity.project,
            Self::Source(source) => source.project,
        }
    }

    const fn name(self) -> &'a Name {
        match self {
            Self::View(view) | Self::Stream(view) => &view.name,
            Self::Service(service) => &service.name,
            Self::Entity(entity) => &entity.name,
            Self::Source(source) => &source.name,
            Self::Feature(_, feature) => &feature.name,
        }
    }

    /// Its name in messages: with the version of a view, and the view of a feature.
    pub fn label(self) -> String {
        match self {
            Self::View(view) => view.label(),
            Self::Feature(view, feature) => format!("{}:{}", view.label(), feature.name),
            Self::Service(_) | Self::Entity(_) | Self::Source(_) | Self::Stream(_) => {
                self.name().to_string()
            }
        }
    }

    /// A feature has the owner of its view.
    pub fn info(self) -> ObjectInfo {
        match self {
            Self::View(view) | Self::Stream(view) => ObjectInfo {
                owner: view.settings.owner.clone(),
                description: view.settings.description.clone(),
                tags: view.settings.tags.clone(),
            },
            Self::Feature(view, feature) => ObjectInfo {
                owner: view.settings.owner.clone(),
                description: feature.description.clone(),
                tags: Vec::new(),
            },
            Self::Service(service) => service.info.clone(),
            Self::Entity(entity) => entity.info.clone(),
            Self::Source(_) => ObjectInfo::default(),
        }
    }

    /// Whether a word is in one of its own texts other than its name.
    fn has_word(self, word: &str) -> bool {
        let in_info = |description: &str, owner: &str, tags: &[String]| {
            let mut texts = [description, owner].into_iter().chain(tags.iter().map(String::as_str));
            texts.any(|text| contains(text, word))
        };
        match self {
            Self::View(View { settings, .. }) => {
                in_info(&settings.description, &settings.owner, &settings.tags)
            }
            Self::Service(Service { info, computed, .. }) => {
                in_info(&info.description, &info.owner, &info.tags)
                    || computed.iter().any(|feature| {
                        contains(feature.name.as_str(), word)
                            || contains(feature.description.as_deref().unwrap_or_default(), word)
                    })
            }
            Self::Entity(Entity { info, keys, .. }) => {
                in_info(&info.description, &info.owner, &info.tags)
                    || keys.iter().any(|key| contains(key.name.as_str(), word))
            }
            Self::Stream(stream) => {
                let mut fields = stream.events().into_iter().flat_map(|events| &events.fields);
                Self::View(stream).has_word(word)
                    || fields.any(|field| contains(field.name.as_str(), word))
            }
            Self::Source(source) => contains(&source.settings.topic, word),
            Self::Feature(_, feature) => {
                contains(&feature.description, word)
                    || feature.former_names().any(|name| contains(name.as_str(), word))
            }
        }
    }

    /// Each word must occur, and one of them in its own texts. Those of a feature's view only narrow a search down.
    fn rank(self, words: &[String]) -> Option<Rank> {
        let name = self.name().as_str();
        let mut best = words.is_empty().then_some(Rank::ExactName);
        for word in words {
            let rank = if name.eq_ignore_ascii_case(word) {
                Rank::ExactName
            } else if name.get(..word.len()).is_some_and(|prefix| prefix.eq_ignore_ascii_case(word))
            {
                Rank::StartOfName
            } else if contains(name, word) {
                Rank::InName
            } else if self.has_word(word) {
                Rank::InOtherText
            } else if let Self::Feature(view, _) = self
                && words.len() > 1
                && (contains(view.name.as_str(), word) || Self::View(view).has_word(word))
            {
                continue;
            } else {
                return None;
            };
            best = Some(best.map_or(rank, |best| best.min(rank)));
        }
        best
    }
}

/// Splits a query into words in lower case. `view@2:feature`, as services name a column, is two words.
pub fn split_query(query: &str) -> Vec<String> {
    let words = query.split(|character: char| character.is_whitespace() || character == ':');
    let without_version = |word: &str| {
        let versioned = word.rsplit_once('@').filter(|(_, version)| version.parse::<u16>().is_ok());
        versioned.map_or(word, |(name, _)| name).to_lowercase()
    };
    words.map(without_version).filter(|word| !word.is_empty()).collect()
}

fn contains(text: &str, lowercase_word: &str) -> bool {
    if text.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii()) {
        text.to_lowercase().contains(lowercase_word)
    } else {
        text.contains(lowercase_word)
    }
}

impl Registry {
    /// Returns what has all words of [`split_query`], in the projects that `includes` accepts. The best match comes
    /// first. Equal ones are ordered by kind and name, but features stay in the order of their views.
    pub fn search(
        &self,
        words: &[String],
        includes: impl Fn(ProjectId) -> bool,
    ) -> Vec<RegistryItem<'_>> {
        let entities = self.entities.values().filter(|entity| entity.declared_name().is_some());
        let mut objects: Vec<_> =
            (self.declared_views().map(|view| RegistryItem::view_or_stream(view)))
                .chain(self.services.values().map(|service| RegistryItem::Service(service)))
                .chain(entities.map(|entity| RegistryItem::Entity(entity)))
                .chain(self.sources.values().map(|source| RegistryItem::Source(source)))
                .filter(|item| includes(item.project()))
                .collect();
        objects.sort_by_key(|item| (item.kind_index(), item.name()));
        let views = objects.iter().filter_map(|item| match item {
            RegistryItem::View(view) => Some(*view),
            _ => None,
        });
        let features = views.flat_map(|view| {
            view.features.iter().map(move |feature| RegistryItem::Feature(view, feature))
        });
        let all = objects.iter().copied().chain(features);
        let mut hits: Vec<_> = all.filter_map(|item| Some((item.rank(words)?, item))).collect();
        hits.sort_by_key(|(rank, _)| *rank);
        hits.into_iter().map(|(_, hit)| hit).collect()
    }
}
