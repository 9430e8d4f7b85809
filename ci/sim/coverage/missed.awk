# Reads two outputs of `functions.awk -v each_branch=1`: one of the first seeds, and one of all seeds. Lists by function the branches
# that only the later seeds took, and prints the counts as the last line.

{ branch = $1 " " $3 " " $4 }

FILENAME == ARGV[1] {
  if ($5 > 0) { is_early[branch] = 1; early++ }
  next
}

{ total++; taken += $5 > 0 }

$5 > 0 && !(branch in is_early) {
  if ($1 " " $2 != current) print (current = $1 " " $2)
  printf "  line %d: condition %d is %s\n", $3, int($4 / 2) + 1, $4 % 2 ? "false" : "true"
  missed++
}

END { printf "of %d branches, all seeds took %d, and the first seeds took %d and missed %d\n", total, taken, early, missed }
