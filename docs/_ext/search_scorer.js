// Sphinx scores a page by its best single word and breaks ties alphabetically, so "consumer group" would list every page
// with "consumer" in a heading equally. This scorer prefers the page whose heading best matches the whole query. Guides
// precede API entries, unless the query is a name such as seek_to_time or Producer.
// Sphinx requires a custom scorer to define all weights; they have their default values.
var Scorer = {
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  score([page, title, anchor, , score, , kind]) {
    const text = (new URLSearchParams(location.search).get("q") || "").trim();
    const query = this.stems(text);
    const isName = /^\S*[A-Z_.(]\S*$/.test(text);
    if (kind === "object") {
      return isName ? score + 10 + this.match(query, title.split(".").at(-1)) : Math.min(score, this.title - 1);
    }
    if (/^api_|^(api|changelog|upgrade_steps|earlier_upgrade_steps)$/.test(page)) {
      return Math.min(score, this.term - 1);
    }
    const headings = anchor ? [title.split(" > ").at(-1)] : this.headings(page);
    return score + this.match(query, title) / 4 + Math.max(...headings.map((each) => this.match(query, each)));
  },

  // Ten points for each word of the query in the heading, and up to five if the heading has few other words.
  match(query, heading) {
    const words = this.stems(heading);
    const matches = query.filter((word) => words.includes(word)).length;
    return matches && 10 * matches + (5 * matches) / words.length;
  },

  // The manual says "record" where many users search for "message".
  stems(text) {
    const stemmer = new Stemmer();
    const words = text.toLowerCase().replaceAll("message", "record").match(/\w+/g) || [];
    return words.filter((word) => !stopwords.has(word)).map((word) => stemmer.stemWord(word));
  },

  headings(page) {
    const { alltitles, docnames } = Search._index;
    return Object.keys(alltitles).filter((title) => alltitles[title].some(([file]) => docnames[file] === page));
  },
};
