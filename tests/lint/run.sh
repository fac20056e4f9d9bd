#!/usr/bin/env bash
# Runs the linters and type checkers for shell, Python and TypeScript on all files that exempt.txt does not list.
# Also checks the workflows. Reports the checkers that are missing, which is a failure in CI.
set -euo pipefail
cd "$(dirname "$0")/../.."
if [ ! -e .git ]; then
  echo "The scripts were not checked, because this folder is not a Git repository"
  [ -z "${CI:-}" ]
  exit
fi

shell=() python=() python_source=() typescript=() typescript_source=()
files=$(git -c core.quotePath=false ls-files --cached --others --exclude-standard | grep -vxFf tests/lint/exempt.txt)
while IFS= read -r file; do
  [ -f "$file" ] || continue
  # The first line tells the language of a script whose name does not.
  first_line=
  if [[ ${file##*/} != *.* ]]; then read -r first_line < "$file" || true; fi
  is_test=
  if [[ /$file =~ /tests/|/test_[^/]*$|\.test\.[^/]*$ ]]; then is_test=yes; fi
  if [[ $file =~ \.(ba)?sh$ || $first_line =~ ^#!.*[/\ ](ba|da)?sh(\ |$) ]]; then
    shell+=("$file")
  elif [[ $file =~ \.pyi?$ || $first_line =~ ^#!.*python ]]; then
    python+=("$file")
    [ -n "$is_test" ] || python_source+=("$file")
  elif [[ $file =~ \.([cm]?ts|tsx)$ ]]; then
    typescript+=("$file")
    [ -n "$is_test" ] || typescript_source+=("$file")
  fi
done <<< "$files"

status=0
# Runs a checker and remembers its failure: check PROGRAM ARGUMENT …
check() {
  if command -v "$1" >/dev/null; then
    echo "$*"
    "$@" || status=1
  else
    echo "Some scripts were not checked, because $1 is missing: .ci/install.sh installs it"
    [ "${CI:-}" != true ] || status=1
  fi
}

[ ${#shell[@]} = 0 ] || check shellcheck --external-sources --source-path=SCRIPTDIR "${shell[@]}"
[ ${#python[@]} = 0 ] || check ruff check --no-cache --line-length 120 "${python[@]}"
# One file at a time, because mypy refuses two scripts with the same name.
for file in "${python_source[@]}"; do
  check mypy --strict --ignore-missing-imports --follow-imports=silent --cache-dir target/mypy "$file"
done
[ ${#typescript[@]} = 0 ] || check eslint --config tests/lint/eslint.config.cjs --max-warnings 0 "${typescript[@]}"
[ ${#typescript_source[@]} = 0 ] || check tsc --noEmit --strict --skipLibCheck --target es2025 --module nodenext \
  --types node --typeRoots "${NODE_PATH:-node_modules}/@types" "${typescript_source[@]}"
check actionlint
exit $status
