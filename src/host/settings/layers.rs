//! Merges layers of settings, keeping the origin of each value.
//!
//! The `config` crate does the merging and the conversion to types. A build without the `config`
//! feature reads no files. It merges only the defaults, the environment and the flags, and the last
//! value of a key wins.

use woodward_model::util::sort::StableSort;

use super::{Setting, Settings, keys};

/// The validated values from one source.
#[derive(Clone, Debug, Default)]
pub(super) struct Layer(pub(super) Vec<Setting>);

/// Merges layers, with later ones taking precedence. An error is a bug in woodward, because user
/// input has already been validated.
pub(super) fn merge(layers: Vec<Layer>) -> Result<(Settings, Vec<Setting>), String> {
    let (settings, mut all) = merge_unsorted(layers)?;
    all.stable_sort_by_key(|setting| keys::names().position(|name| name == setting.key));
    Ok((settings, all))
}

#[cfg(feature = "config")]
impl config::Source for Layer {
    fn clone_into_box(&self) -> Box<dyn config::Source + Send + Sync> {
        Box::new(self.clone())
    }

    fn collect(&self) -> Result<config::Map<String, config::Value>, config::ConfigError> {
        let value =
            |setting: &Setting| config::Value::new(Some(&setting.origin), setting.value.clone());
        Ok(self.0.iter().map(|setting| (setting.key.clone(), value(setting))).collect())
    }
}

#[cfg(feature = "config")]
fn merge_unsorted(layers: Vec<Layer>) -> Result<(Settings, Vec<Setting>), String> {
    use config::{Config, Source};

    let all =
        layers.into_iter().fold(Config::builder(), |builder, layer| builder.add_source(layer));
    let all = all.build().map_err(|error| error.to_string())?;
    let values = all.collect().map_err(|error| error.to_string())?;
    let settings = values.into_iter().map(|(key, value)| {
        let origin = value.origin().unwrap_or_default().to_owned();
        Setting { key, value: value.to_string(), origin }
    });
    let settings = settings.collect();
    Ok((all.try_deserialize().map_err(|error| error.to_string())?, settings))
}

#[cfg(not(feature = "config"))]
fn merge_unsorted(layers: Vec<Layer>) -> Result<(Settings, Vec<Setting>), String> {
    use serde::Deserialize;
    use serde::de::value::{Error, MapDeserializer};

    let mut all: std::collections::BTreeMap<String, Setting> = std::collections::BTreeMap::new();
    for layer in layers {
        all.extend(layer.0.into_iter().map(|setting| (setting.key.clone(), setting)));
    }
    let values = all.values().map(|setting| (setting.key.as_str(), setting.value.as_str()));
    let settings = Settings::deserialize(MapDeserializer::<_, Error>::new(values));
    Ok((settings.map_err(|error| error.to_string())?, all.into_values().collect()))
}
