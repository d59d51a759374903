//! Finds the flags that the user has given for the API server.

/// Each value of a flag, as `--name=value` or `--name value`. Kubernetes also accepts underscores in the name.
pub(crate) fn values_of<'a>(words: &'a [String], name: &str) -> Vec<&'a str> {
    let mut values = Vec::new();
    for (index, word) in words.iter().enumerate() {
        let Some(word) = word.strip_prefix("--") else { continue };
        let (found, value) = match word.split_once('=') {
            Some((found, value)) => (found, Some(value)),
            None => (word, words.get(index + 1).map(String::as_str)),
        };
        if found.replace('_', "-") == name {
            values.extend(value);
        }
    }
    values
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_spelling_of_a_flag_is_found() {
        let words =
            "--feature-gates=A=true --v 2 --feature_gates B=false,C=true --feature-gates-x=D";
        let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
        assert_eq!(super::values_of(&words, "feature-gates"), ["A=true", "B=false,C=true"]);
    }
}
