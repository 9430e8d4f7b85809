# Reads uncovered.txt, beyond-seeds.txt, and then the output of functions.awk. Prints their differences, and a summary as the
# last line. Exits with code 1 if a function has an untaken branch or line, and neither list gives a reason.

{ sub(/\r$/, ""); name = $1 " " $2 }

$1 ~ /#/ { next }

FILENAME == ARGV[1] {
  if ($3 == "unreachable") is_unreachable[name] = 1
  next
}

FILENAME == ARGV[2] {
  for (i = 2; i <= NF; i++) if (!reasons[$1 " " $i]++) listed[++count] = $1 " " $i
  next
}

{ lines += $3; ran += $3 - $4; branches += $6; taken += $6 - $7 }

$4 + $7 > 0 {
  has_gap[name] = 1
  if (name in reasons || name in is_unreachable) next
  unlisted++
  print "not listed: " name ": " $7 " of " $6 " branches and " $4 " of " $3 " lines are untaken, see " $1 ":" ($7 ? $8 : $5)
}

END {
  # Other seeds may miss these functions again, so this is no failure.
  for (i = 1; i <= count; i++) if (!(listed[i] in has_gap)) print "listed, but covered or gone: " listed[i]
  printf "default seeds %s took %d of %d branches (%.1f%%) ", seeds, taken, branches, taken * 100 / branches
  printf "and %d of %d lines (%.1f%%)\n", ran, lines, ran * 100 / lines
  exit unlisted > 0
}
