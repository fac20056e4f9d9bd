//! Elements that several pages use: buttons, fields, labels and bars.

use maud::{Html, html};
use pinfold_common::{Error, Result};

use super::text::number;
use super::visitor::Visitor;

/// Whether a state is good or bad. It determines the colour of a label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Plain,
    Good,
    Warning,
    Bad,
}

impl Tone {
    const fn class(self) -> &'static str {
        match self {
            Tone::Plain => "tag",
            Tone::Good => "tag good",
            Tone::Warning => "tag warn",
            Tone::Bad => "tag bad",
        }
    }

    /// The CSS class of a dot beside a heading.
    pub const fn mark(self) -> &'static str {
        match self {
            Tone::Plain => "mark",
            Tone::Good => "mark good",
            Tone::Warning => "mark warn",
            Tone::Bad => "mark bad",
        }
    }

    /// The class of coloured text.
    pub const fn text(self) -> Option<&'static str> {
        match self {
            Tone::Plain => None,
            Tone::Good => Some("is-good"),
            Tone::Warning => Some("is-warn"),
            Tone::Bad => Some("is-bad"),
        }
    }
}

pub fn tag(tone: Tone, text: &str) -> Html {
    html! { span class=(tone.class()) { (text) } }
}

/// The hidden field that protects a form against requests from other websites.
pub fn token(visitor: &Visitor) -> Html {
    hidden("token", &visitor.form_token)
}

pub fn hidden(name: &str, value: &str) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

/// A button that sends a form without visible fields.
pub fn button(visitor: &Visitor, action: &str, label: &str, class: &str, fields: &[(&str, &str)]) -> Html {
    button_for(visitor, action, label, "", class, fields)
}

/// Like [`button`], for a list in which each row has a button with the same label. Screen readers add `object` to the
/// label, so that users know to which row a button belongs.
pub fn button_for(
    visitor: &Visitor,
    action: &str,
    label: &str,
    object: &str,
    class: &str,
    fields: &[(&str, &str)],
) -> Html {
    let spoken = (!object.is_empty()).then(|| format!("{label} {object}"));
    html! {
        form.inline method="post" action=(action) {
            (token(visitor))
            @for (name, value) in fields { (hidden(name, value)) }
            button class=(class) aria-label=[spoken] { (label) }
        }
    }
}

/// A text field with its label. `attributes` are those of the element `input`.
pub fn input(label: &str, name: &str, attributes: &[(&str, &str)]) -> Html {
    let attributes: String =
        attributes.iter().map(|(name, value)| format!(" {name}=\"{}\"", html! { (value) }.into_string())).collect();
    html! {
        label {
            span { (label) }
            (Html::from_already_escaped(format!("<input name=\"{name}\"{attributes}>")))
        }
    }
}

/// A drop-down list with its label. `options` are pairs of value and text.
pub fn select(label: &str, name: &str, options: &[(String, String)], selected: &str) -> Html {
    html! {
        label {
            span { (label) }
            select name=(name) {
                @for (value, text) in options { option value=(value) selected[value == selected] { (text) } }
            }
        }
    }
}

/// A bar that shows how much of something is used. Its width is an attribute, because the pages allow no inline styles.
pub fn bar(used: u64, whole: u64, tone: Tone) -> Html {
    let percent = percent(used, whole);
    let class = match tone {
        Tone::Plain | Tone::Good => "bar",
        Tone::Warning | Tone::Bad => "bar full",
    };
    html! {
        svg class=(class) role="img" aria-label={ (percent) " % used" } {
            title { (percent) " %: " (number(used)) " of " (number(whole)) " bytes" }
            rect width={ (percent) "%" } height="100%" rx="3" {}
        }
    }
}

pub fn percent(part: u64, whole: u64) -> u64 {
    (u128::from(part) * 100).checked_div(u128::from(whole)).map_or(0, |percent| percent.min(100) as u64)
}

/// Fails unless the user has ticked the box that confirms a change of many pins.
pub fn require_confirmation(value: &str) -> Result<()> {
    if value.is_empty() {
        return Err(Error::invalid("tick the box to confirm that you want this"));
    }
    Ok(())
}

/// The checkbox for [`require_confirmation`].
pub fn confirmation(text: &str) -> Html {
    html! { label.check { input type="checkbox" name="confirm" value="yes" required; (text) } }
}
