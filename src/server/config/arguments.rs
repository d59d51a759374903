//! A configuration as a command line, for a server in another process.

use super::flag::{Config, FLAGS};

impl Config {
    /// The flags whose values are not etcd's defaults: `--name=m1`.
    #[doc(hidden)]
    pub fn arguments(&self) -> Vec<String> {
        let (mut config, mut default) = (self.clone(), Config::default());
        let texts =
            FLAGS.iter().map(|flag| (flag.name, flag.text(&mut config), flag.text(&mut default)));
        let changed = texts.filter(|(_, text, default)| text != default);
        changed.map(|(name, text, _)| format!("--{name}={text}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Outcome, parse};
    use super::*;

    #[test]
    fn the_arguments_lead_to_the_same_configuration() {
        let mut config = Config::for_test(std::path::Path::new("/tmp/a b"));
        config.name = "m1".to_owned();
        config.initial_cluster = [("m1".to_owned(), config.listen_peer_urls.clone())].into();
        config.quota_backend_bytes = 1 << 30;
        config.strict_reconfig_check = false;
        let arguments = config.arguments();
        assert!(
            arguments.contains(&"--quota-backend-bytes=1073741824".to_owned()),
            "{arguments:?}"
        );
        let parsed = parse(arguments, std::iter::empty());
        let Outcome::Run { config: parsed, .. } = parsed else { panic!("{config:?}") };
        assert_eq!(*parsed, config);
        assert_eq!(Config::default().arguments(), Vec::<String>::new());
    }
}
