// `Intl`, and the methods of built-in types that take a locale.

import { each } from "../support.js";

const LOCALES = [undefined, "en-GB", "de-DE", "ja", ["xx", "ru"]];
const INSTANT = new Date("2024-03-05T00:08:07.089Z");
const WORDS =
  "Zoo zoo äb Ab ab a-c a10 a9 åa ßa st sr œuf ox cz ch hz côte coté Ёж еда 하늘 가 あ カ 中 阿 😀 _ \ud83d".split(" ");

const inLocales = (inputs, call) => each(LOCALES, (locale) => each(inputs, (input) => call(locale, input)));

export const probes = {
  defaults: () => [
    [0, -0, 1.0005, -1234567.891, 1e21, NaN, Infinity, 12345n, INSTANT, new Date(NaN), [1000, null]].map((value) =>
      value.toLocaleString(),
    ),
    [INSTANT.toLocaleDateString(), INSTANT.toLocaleTimeString(), Intl.DateTimeFormat().resolvedOptions()],
    WORDS.toSorted((a, b) => a.localeCompare(b)),
  ],

  dates: () =>
    inLocales(
      [
        {},
        { dateStyle: "full", timeStyle: "long", timeZone: "America/New_York" },
        { weekday: "long", year: "numeric", month: "long", day: "numeric", hour: "2-digit", minute: "2-digit" },
        { year: "2-digit", month: "short", day: "2-digit" },
        { month: "long" },
        { hour12: false },
      ],
      (locale, options) => INSTANT.toLocaleString(locale, options),
    ),

  dateParts() {
    const format = new Intl.DateTimeFormat("en", {
      hour: "numeric",
      minute: "numeric",
      timeZoneName: "longOffset",
      timeZone: "Asia/Kathmandu",
    });
    return [
      format.formatToParts(INSTANT),
      [0].map(format.format),
      format instanceof Intl.DateTimeFormat,
      new Intl.DateTimeFormat("en", { dateStyle: "medium" }).formatRange(0, 2e8),
      INSTANT.toLocaleDateString("ar-EG"),
      new Date(1.815e12).toLocaleTimeString("en", { timeZone: "Europe/Dublin", timeZoneName: "long" }),
    ];
  },

  zones: () =>
    each(
      ["Europe/Dublin", "us/pacific", "Australia/Lord_Howe", "Etc/GMT+5", "+05:30", "Mars/Olympus", ""],
      (timeZone) =>
        [1e11, 1711846799e3, 1711846800e3, 3.99e12].map((time) => new Date(time).toLocaleString("sv-SE", { timeZone })),
    ),

  numbers: () =>
    inLocales(
      [
        { maximumFractionDigits: 2 },
        { style: "currency", currency: "EUR" },
        { style: "percent" },
        { notation: "compact" },
        { style: "unit", unit: "day", unitDisplay: "long" },
      ],
      (locale, options) => [1, 1.005, -1234567.5, 10n ** 14n].map((number) => number.toLocaleString(locale, options)),
    ),

  plurals: () =>
    each(["en", "pl", "ar", "cy", "es", "vi", "pt-BR"], (locale) =>
      ["cardinal", "ordinal"].map((type) =>
        [0, 1, 2, 3, 5, 22, 1.5].map((count) => new Intl.PluralRules(locale, { type }).select(count)).join(),
      ),
    ),

  sorting: () =>
    each(
      [
        ["en", { numeric: true, sensitivity: "base" }],
        ["en", { caseFirst: "upper", ignorePunctuation: true }],
        ["de-u-kn"],
        ["sv"],
        ["cs"],
        ["fr-CA"],
        ["ru"],
        ["zh"],
      ],
      (args) => WORDS.toSorted(new Intl.Collator(...args).compare).join(" "),
    ),

  words: () => [
    new Intl.RelativeTimeFormat("de", { numeric: "auto" }).format(-1, "day"),
    new Intl.RelativeTimeFormat("ru").formatToParts(1502, "years"),
    new Intl.ListFormat("en-GB").format(["a", "b", "c"]),
    new Intl.DisplayNames("de", { type: "region" }).of("US"),
    Array.from(new Intl.Segmenter().segment("e\u0301🇰🇷👨‍👩‍👧"), ({ segment }) => segment),
  ],

  locales: () =>
    each([
      () => Intl.getCanonicalLocales(["EN-us", "iw"]),
      () => Intl.NumberFormat.supportedLocalesOf(["xx", "de-XX", "zh-TW"]),
      () => new Intl.Locale("zh-TW").maximize().baseName,
      () => (1.5).toLocaleString(new Intl.Locale("de")),
      () => Intl.supportedValuesOf("timeZone").includes("Asia/Seoul"),
      ...["xx", "en_US", "../en", "constructor", "", null].map((locale) => () => (1.5).toLocaleString(locale)),
      () => new Intl.NumberFormat("en", { style: "currency" }),
      () => INSTANT.toLocaleString("en", { month: "wide" }),
      () => INSTANT.toLocaleDateString("en", { timeStyle: "short" }),
      () => new Intl.DateTimeFormat().format(NaN),
    ]),

  wording: () => INSTANT.toLocaleDateString("ko"),

  calendars: () => INSTANT.toLocaleDateString("th"),

  rareFields: () => INSTANT.toLocaleString("en", { year: "numeric", day: "numeric" }),

  collations: () => "ä".localeCompare("af", "de-u-co-phonebk"),

  rareCharacters: () => "𐐀".localeCompare("中"),

  durations: () => typeof Intl.DurationFormat,
};
