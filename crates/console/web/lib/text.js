// Makes the characters visible that could hide or reorder untrusted text.

const INVISIBLE =
  /([\p{Cc}\p{Cf}\p{Cs}\p{Co}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}\p{Noncharacter_Code_Point}\u2800\ufffc\u{1d159}]|(?! )\p{Zs})/gu;

// The blocks that Unicode sets aside for right-to-left scripts.
const RIGHT_TO_LEFT = /([\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefe\u{10800}-\u{10fff}\u{1e800}-\u{1efff}]+)/gu;

/** @param {string} character */
const escape = (character) => `\\u{${character.codePointAt(0)?.toString(16)}}`;

/**
 * Replaces each invisible character with an escape such as `\u{202e}`.
 * @param {string} text
 */
export const visible = (text) => text.replace(INVISIBLE, escape);

/**
 * Splits text into ordinary parts (even indexes) and escapes (odd indexes).
 * @param {string} text
 */
export const splitEscapes = (text) => text.split(INVISIBLE).map((part, at) => (at % 2 ? escape(part) : part));

/**
 * Splits text into other parts (even indexes) and right-to-left words (odd indexes).
 * @param {string} text
 */
export const splitRightToLeft = (text) => text.split(RIGHT_TO_LEFT);

/**
 * Removes the middle of each very long word, and then of a very long text, so that short values remain.
 * @param {string} text
 */
export const abridge = (text) =>
  text.replace(/(\S{16})\S{33,}(\S{12})/gu, "$1…$2").replace(/^(.{200}\S*) .+ (\S*.{100})$/su, "$1 … $2");
