// Preact with htm's templates. All text reaches the document through `html`, as text nodes and never as markup.

import { printable } from './model/text.js';
import htm from './vendor/htm/htm.js';
import { h } from './vendor/preact/preact.js';

export { useEffect, useErrorBoundary, useLayoutEffect, useMemo, useRef, useState } from './vendor/preact/hooks.js';
export { render } from './vendor/preact/preact.js';

function clean(child) {
  if (typeof child === 'string') return printable(child);
  return Array.isArray(child) ? child.map(clean) : child;
}

/** @type {(strings: TemplateStringsArray, ...values: unknown[]) => unknown} */
export const html = htm.bind((type, props, ...children) => {
  if (typeof props?.title === 'string') props.title = printable(props.title);
  return h(type, props, ...children.map(clean));
});
