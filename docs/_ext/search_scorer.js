// Sphinx scores a page by its best single word and breaks ties alphabetically, so "consumer group" would list every page
// with "consumer" in a heading equally. This scorer prefers titles that match more of the query, and guides over long
// reference pages. Sphinx requires a custom scorer to define all weights; they have their default values.
var Scorer = {
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  score([page, title, anchor, , score]) {
    const stemmer = new Stemmer();
    const stems = (text) => (text.toLowerCase().match(/\w+/g) || []).map((word) => stemmer.stemWord(word));
    const query = stems(new URLSearchParams(location.search).get("q") || "");
    const words = stems(title);
    const matches = query.filter((word) => words.includes(word)).length;
    const isReferencePage = !anchor && /^api_|^(api|changelog|upgrade_steps|earlier_upgrade_steps)$/.test(page);
    return score + 10 * matches - (isReferencePage ? 11 : 0);
  },
};
