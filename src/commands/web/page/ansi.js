// Converts terminal output into text with colours. Colours become CSS classes, so that they are always
// readable and a service cannot style the page. Every other escape sequence is removed.

/* eslint-disable no-control-regex -- This module is about control characters. */

import { el } from "./dom.js";

/** Matches a CSI sequence, a string sequence such as a hyperlink or title, or any other escape sequence. */
const ESCAPE = /\x1b\[([0-?]*)[ -/]*([@-~]|$)|\x1b[\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\)?|\x1b[ -/]*[0-~]?/g;
const CONTROL = /[\x00-\x07\x0a-\x0c\x0e-\x1f\x7f-\x9f]/g;
const HAS_CONTROL = /[\x00-\x08\x0a-\x1f\x7f-\x9f]/;
const COLOURS = ["grey", "red", "green", "yellow", "blue", "magenta", "cyan", ""];
/** @type {Record<number, Partial<Style>>} */
const ATTRIBUTES = {
  1: { weight: "bold" }, 2: { weight: "dim" }, 3: { slant: "italic" }, 4: { line: "underline" },
  22: { weight: "" }, 23: { slant: "" }, 24: { line: "" }, 39: { colour: "" },
};
const UNSTYLED = { colour: "", weight: "", slant: "", line: "" };

/** @typedef {typeof UNSTYLED} Style */
/** @typedef {{ text: string, classes: string }} Span */

/** Returns the basic colour that is nearest to an RGB colour. @param {number[]} rgb */
function nearestColour(rgb) {
  const [low, high] = [Math.min(...rgb), Math.max(...rgb)];
  if (high - low < 40) return high < 160 ? "grey" : "";
  return COLOURS[rgb.reduce((index, value, bit) => index | (Number(value > (low + high) / 2) << bit), 0)];
}

/** Returns the basic colour for an entry of the 256-colour palette. @param {number} index */
function paletteColour(index) {
  if (index < 16) return COLOURS[index % 8];
  if (index >= 232) return index < 248 ? "grey" : "";
  return nearestColour([36, 6, 1].map((step) => (Math.floor((index - 16) / step) % 6) * 51));
}

/**
 * Applies the parameters of an SGR sequence. Background colours are ignored.
 *
 * @param {Style} style
 * @param {string} parameters
 */
function applySgr(style, parameters) {
  const codes = parameters.replace("::", ":").split(/[;:]/).map(Number);
  for (let code = codes.shift(); code !== undefined; code = codes.shift()) {
    if (code === 38 || code === 48 || code === 58) {
      const colour = codes.shift() === 5 ? paletteColour(codes.shift() ?? 7) : nearestColour(codes.splice(0, 3));
      if (code === 38) style.colour = colour;
    } else if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) {
      style.colour = COLOURS[code % 10];
    } else {
      Object.assign(style, code === 0 ? UNSTYLED : ATTRIBUTES[code]);
    }
  }
}

/** Splits a line into styled spans. Of a progress bar, only the last state remains. @param {string} line */
function parse(line) {
  if (!HAS_CONTROL.test(line)) return [{ text: line, classes: "" }];
  /** @type {Span[]} */
  let spans = [];
  const style = { ...UNSTYLED };
  let isAtLineStart = false;
  const write = (/** @type {string} */ raw) => {
    for (const [index, part] of raw.replace(CONTROL, "").split("\r").entries()) {
      isAtLineStart ||= index > 0;
      const text = part.includes("\b") ? applyBackspaces(part) : part;
      if (!text) continue;
      if (isAtLineStart) [spans, isAtLineStart] = [[], false];
      spans.push({ text, classes: Object.values(style).filter(Boolean).map((name) => `ansi-${name}`).join(" ") });
    }
  };
  let position = 0;
  for (const match of line.matchAll(ESCAPE)) {
    write(line.slice(position, match.index));
    position = match.index + match[0].length;
    if (match[2] === "m") applySgr(style, match[1]);
    if (match[2] === "G" && Number(match[1]) <= 1) isAtLineStart = true;
  }
  write(line.slice(position));
  return spans;
}

/** @param {string} text */
function applyBackspaces(text) {
  const kept = [];
  for (const character of text) {
    if (character === "\b") kept.pop();
    else kept.push(character);
  }
  return kept.join("");
}

/** Returns a line as a terminal would show it, without colours. @param {string} line */
export function plainText(line) {
  return parse(line).map((span) => span.text).join("");
}

/**
 * Renders a line. The matches of `highlight`, which must have one capturing group, are marked.
 *
 * @param {string} line
 * @param {RegExp | null} [highlight]
 * @returns {(Node | string)[]}
 */
export function renderAnsi(line, highlight = null) {
  return parse(line).flatMap(({ text, classes }) => {
    const parts = highlight ? text.split(highlight).map((part, index) => (index % 2 ? el("mark", {}, part) : part)) : [text];
    return classes ? [el("span", { class: classes }, parts)] : parts;
  });
}
