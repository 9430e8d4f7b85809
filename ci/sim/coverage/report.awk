# Reads uncovered.txt, and then the output of functions.awk. Prints their differences and a summary. Exits with code 1 if a
# function has lines that never ran, and is not listed.

{ name = $1 " " $2 }

FILENAME == ARGV[1] {
  if (NF >= 4 && $1 !~ /#/ && !(name in kinds)) { kinds[name] = $3; listed[++count] = name }
  next
}

{ total += $3; ran += $3 - $4 }

$4 > 0 {
  is_uncovered[name] = 1
  missed[name in kinds ? kinds[name] : "unlisted"] += $4
  if (!(name in kinds)) print "not listed: " name ": " $4 " of " $3 " lines never ran, the first at " $1 ":" $5
}

END {
  # Other seeds may miss these functions again, so this is no failure.
  for (i = 1; i <= count; i++) {
    if (!(listed[i] in is_uncovered) && kinds[listed[i]] != "rare") print "listed, but covered or gone: " listed[i]
  }
  printf "seeds %s ran %d of %d lines (%d%%); the others are:\n", seeds, ran, total, ran * 100 / total
  count = split("test rare unreachable untested unlisted", order)
  for (i = 1; i <= count; i++) printf "  %-12s %6d\n", order[i], missed[order[i]]
  exit missed["unlisted"] > 0
}
