//! Reads and writes the messages of XML-RPC. Their values are represented as JSON values.

use base64ct::{Base64, Encoding};
use roxmltree::{Document, Node};
use serde_json::{Map, Value};
use woodward_model::util::input::xml::check_size;

use super::RpcFault;

/// Returns the method and the arguments of a request, or `None` if it is malformed or nested too
/// deeply.
pub(super) fn read_call(text: &str) -> Option<(String, Vec<Value>)> {
    let document = parse(text)?;
    let call = Some(document.root_element()).filter(|root| root.has_tag_name("methodCall"))?;
    Some((text_of(child(call, "methodName")?).trim().to_owned(), read_params(call)?))
}

/// Returns the result in a response, or `None` if it is malformed.
pub(super) fn read_response(text: &str) -> Option<Result<Value, RpcFault>> {
    let document = parse(text)?;
    let response = document.root_element();
    let Some(fault) = child(response, "fault") else { return read_params(response)?.pop().map(Ok) };

    let fault = read_value(child(fault, "value")?)?;
    Some(Err(RpcFault {
        code: fault["faultCode"].as_i64()?,
        text: fault["faultString"].as_str()?.to_owned(),
    }))
}

/// Parses a document. One with a DTD is refused, so there are no entities to expand.
fn parse(text: &str) -> Option<Document<'_>> {
    check_size(text, 0).ok()?;
    Document::parse(text.trim_start()).ok()
}

fn child<'a, 't>(node: Node<'a, 't>, name: &str) -> Option<Node<'a, 't>> {
    node.children().find(|child| child.has_tag_name(name))
}

fn elements<'a, 't>(node: Node<'a, 't>) -> impl Iterator<Item = Node<'a, 't>> {
    node.children().filter(Node::is_element)
}

fn text_of(node: Node<'_, '_>) -> String {
    node.children().filter(Node::is_text).filter_map(|text| text.text()).collect()
}

fn read_params(message: Node<'_, '_>) -> Option<Vec<Value>> {
    let params = child(message, "params").into_iter().flat_map(elements);
    params.map(|param| read_value(child(param, "value")?)).collect()
}

fn read_value(value: Node<'_, '_>) -> Option<Value> {
    let Some(typed) = value.first_element_child() else { return Some(text_of(value).into()) };
    let text = text_of(typed);

    Some(match typed.tag_name().name() {
        "string" | "dateTime.iso8601" => text.into(),
        "int" | "i4" | "i8" => text.trim().parse::<i64>().ok()?.into(),
        "boolean" => (text.trim().parse::<u8>().ok()? != 0).into(),
        "double" => text.trim().parse::<f64>().ok()?.into(),
        "nil" => Value::Null,
        "base64" => {
            let bytes =
                Base64::decode_vec(&text.split_ascii_whitespace().collect::<String>()).ok()?;
            String::from_utf8_lossy(&bytes).into()
        }
        "array" => {
            Value::Array(elements(child(typed, "data")?).map(read_value).collect::<Option<_>>()?)
        }
        "struct" => {
            let mut members = Map::new();
            for member in elements(typed) {
                members
                    .insert(text_of(child(member, "name")?), read_value(child(member, "value")?)?);
            }
            Value::Object(members)
        }
        _ => return None,
    })
}

pub(super) fn write_call(method: &str, arguments: &[Value]) -> String {
    let mut out = format!("<?xml version='1.0'?>\n<methodCall><methodName>{method}</methodName>");
    write_params(&mut out, arguments);
    out + "</methodCall>\n"
}

pub(super) fn write_response(result: Result<Value, RpcFault>) -> String {
    let mut out = "<?xml version='1.0'?>\n<methodResponse>\n".to_owned();
    match result {
        Ok(value) => write_params(&mut out, &[value]),
        Err(fault) => {
            out += "<fault>\n";
            write_value(&mut out, &fault.into());
            out += "</fault>\n";
        }
    }
    out + "</methodResponse>\n"
}

fn write_params(out: &mut String, values: &[Value]) {
    *out += "<params>\n";
    for value in values {
        *out += "<param>\n";
        write_value(out, value);
        *out += "</param>\n";
    }
    *out += "</params>\n";
}

/// Appends a value. The line breaks are where supervisord has them, because shell scripts search
/// the response.
pub(super) fn write_value(out: &mut String, value: &Value) {
    *out += "<value>";
    match value {
        Value::Null => *out += "<nil/>",
        Value::Bool(value) => {
            *out += if *value { "<boolean>1</boolean>" } else { "<boolean>0</boolean>" }
        }
        Value::Number(number) if number.is_f64() => *out += &format!("<double>{number}</double>"),
        Value::Number(number) => *out += &format!("<int>{number}</int>"),
        Value::String(text) => {
            *out += "<string>";
            write_text(out, text);
            *out += "</string>";
        }
        Value::Array(values) => {
            *out += "<array><data>\n";
            for value in values {
                write_value(out, value);
            }
            *out += "</data></array>";
        }
        Value::Object(members) => {
            *out += "<struct>\n";
            for (name, value) in members {
                *out += "<member>\n<name>";
                write_text(out, name);
                *out += "</name>\n";
                write_value(out, value);
                *out += "</member>\n";
            }
            *out += "</struct>";
        }
    }
    *out += "</value>\n";
}

fn write_text(out: &mut String, text: &str) {
    for character in text.chars() {
        match character {
            '&' => *out += "&amp;",
            '<' => *out += "&lt;",
            '>' => *out += "&gt;",
            '\r' => *out += "&#13;",
            '\t' | '\n' => out.push(character),
            // XML has no way to write these, and a client would reject the whole response.
            '\0'..' ' | '\u{fffe}' | '\u{ffff}' => out.push(char::REPLACEMENT_CHARACTER),
            _ => out.push(character),
        }
    }
}
