#!/usr/bin/env bash
# Builds the documentation into build/docs. The site has the repository's layout, so the same relative links work in both.
set -euo pipefail
cd "$(dirname "$0")/.."
source=build/docs-source

links() { grep -oP '\]\(\K[^):#]+(?=[)#])' "$1" | sort -u; } # The files that a page links to.

rm -rf $source
mkdir -p $source
cp -r docs $source
rm $source/docs/{SUMMARY.md,book.toml}
sed 's|](|](docs/|; s|](docs/\.\./|](|' docs/SUMMARY.md >$source/SUMMARY.md
links $source/SUMMARY.md | xargs cp --parents --target-directory $source

# A link to a file that the site lacks, such as source code, becomes its text and the file's path in the repository.
for page in $(links $source/SUMMARY.md); do
  for link in $(links "$page"); do
    path=$(realpath --canonicalize-missing --relative-to . "$(dirname "$page")/$link")
    [ -f "$source/$path" ] || sed -Ei "s|\[([^]]*)\]\($link(#[^)]*)?\)|\1 (\`$path\`)|g" "$source/$page"
  done
done

"${NARU_TOOLS:?}/mdbook/bin/mdbook" build docs
echo "open build/docs/index.html"
