# Reads an lcov report. Prints "FILE FUNCTION LINES UNCOVERED FIRST BRANCHES UNTAKEN" for each function of the source
# files that it names: the number of its lines, how many of them never ran, and the first of those, and then both counts for its
# branches. Each condition has two branches. A method is named TYPE::METHOD.
#
# With `-v each_branch=1`, it prints "FILE FUNCTION LINE BRANCH COUNT" for each branch instead. BRANCH counts from 0 in each line: the
# first condition is true, it is false, the second condition is true, and so on.
#
# It finds functions by their indentation, so the sources must be formatted by rustfmt. Panics and assertions do not count,
# because a correct run never reaches them. Derived implementations and lines that only close a block do not count either.

function is_exempt(text) {
  return text ~ /(^|[^a-z_])((panic|unreachable|assert|assert_eq|assert_ne)!|mismatch)\(/
}

function report(path,    name, number, text, indent, type, current, current_indent, exempt_indent, count, i, order) {
  name = substr(path, length(root) + 2)
  split("", lines); split("", missed); split("", first); split("", branches); split("", untaken)
  current = ""; exempt_indent = -1
  while ((getline text < path) > 0) {
    number++
    if (text ~ /^ *(\/\/.*)?$/) continue
    match(text, /^ */); indent = RLENGTH
    if (text ~ /^(impl|(pub(\([a-z]+\))? )?trait)[ <]/) {
      type = text
      while (gsub(/<[^<>]*>/, "", type)) {}
      sub(/ *(\{.*|where.*|: .*)$/, "", type); sub(/.*[ :&]/, "", type)
    } else if (text ~ /^}/) {
      type = ""
    }
    if (current == "" && match(text, /(^| )fn [a-z_0-9]+/) && text !~ /;$/) {
      current = substr(text, RSTART, RLENGTH); sub(/.*fn /, "", current)
      current = (type == "" || indent == 0 ? "" : type "::") current; current_indent = indent
    }
    # An exempt statement or block lasts while lines are indented more than its first one, or open its block.
    if (indent <= exempt_indent && text !~ /^ *\{$/) exempt_indent = -1
    if (exempt_indent < 0 && is_exempt(text)) exempt_indent = indent
    if (current != "" && number in runs && exempt_indent < 0 && text !~ /^ *[]})]+[;,?]*$/) {
      if (!(current in lines)) order[++count] = current
      lines[current]++
      if (runs[number] == 0 && !missed[current]++) first[current] = number
      branches[current] += branches_at[number]; untaken[current] += untaken_at[number]
      for (i = 0; each_branch && i < branches_at[number]; i++) print name, current, number, i, taken[number, i]
    }
    if (indent == current_indent && text ~ /}$/) current = ""
  }
  close(path)
  for (i = 1; !each_branch && i <= count; i++) {
    current = order[i]
    printf "%s %s %d %d %d ", name, current, lines[current], missed[current], first[current]
    printf "%d %d\n", branches[current], untaken[current]
  }
}

/^SF:/ { file = substr($0, 4); split("", runs); split("", branches_at); split("", untaken_at); split("", taken) }
/^DA:/ { split(substr($0, 4), fields, ","); runs[fields[1]] = fields[2] + 0 }
/^BRDA:/ {
  split(substr($0, 6), fields, ",")
  taken[fields[1], branches_at[fields[1]]++] = fields[4] + 0
  untaken_at[fields[1]] += fields[4] + 0 == 0
}
/^end_of_record/ { report(file) }
