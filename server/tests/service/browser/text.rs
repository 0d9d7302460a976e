//! How names and owners are laid out, and cut, in a table.

use serde_json::json;

use super::{Page, hold};
use crate::support::Service;

/// Returns what is wrong with the names and owners as they are drawn. It measures each character, because a node's text says
/// nothing about its order, its spaces or what is cut off.
const FAULTS: &str = "[...document.querySelectorAll('#locks :is(.name, .owner)')].flatMap(node => {
    const characters = [...node.children].flatMap(span => [...span.textContent].map((character, at) => {
        const range = new Range();
        range.setStart(span.firstChild, at);
        range.setEnd(span.firstChild, at + 1);
        const [{left, right}, box] = [range.getBoundingClientRect(), span.getBoundingClientRect()];
        return {character, left, right, isVisible: left > box.left - 1 && right < box.right + 1};
    }));
    const isRightToLeft = /^[\\p{sc=Arabic}\\p{sc=Hebrew}]/u.test(node.title);
    const letters = characters.filter(({character, isVisible}) => isVisible && /\\p{L}/u.test(character));
    const faults = {
        'other text': node.textContent !== node.title,
        'lost space': characters.some(({character, left, right}) => character === ' ' && left === right),
        'lost beginning': !characters[0].isVisible,
        'lost number': !isRightToLeft && /\\d$/.test(node.title) && !characters.at(-1).isVisible,
        'wrong order': letters.some(({left}, at) => at > 0 && left !== letters[at - 1].left && left < letters[at - 1].left !== isRightToLeft),
        'no ellipsis': node.scrollWidth > node.clientWidth || [...node.children].some(span => getComputedStyle(span).textOverflow !== 'ellipsis'),
    };
    return Object.keys(faults).filter(fault => faults[fault]).map(fault => `${fault}: ${node.title}`);
})";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: needs a browser"]
async fn texts_keep_their_spaces_their_order_and_their_beginning() {
    let service = Service::start().await;
    let texts = [
        "Peter Johnson".into(),
        "Margaret Johnson".into(),
        "two  spaces at  every place 1".into(),
        "محمد عبد الرحمن الهاشمي".into(),
        "שרת הייצור הראשי של המחלקה".into(),
        "خادم الإنتاج الرئيسي ".repeat(5) + "7",
        "東京本社の本番環境データベース移行".repeat(3),
        "大阪支社の検証環境".repeat(4) + ":4121",
        "long/".repeat(40) + "17",
    ];
    for text in &texts {
        hold(&service.http, text, json!({"owner": text})).await;
    }
    let page = Page::of(&service);
    page.shows("#total-locks", &[&texts.len().to_string()]);
    for width in [1280, 1181, 800, 2400] {
        page.resize(width, 800);
        page.wait_for(FAULTS, json!([]));
    }
    page.assert_clean();
}
