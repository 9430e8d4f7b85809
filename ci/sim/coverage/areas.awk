# Reads floors.txt, and then the output of functions.awk. Prints the share of the branches that were taken in each area, and a
# summary as the last line. Exits with code 1 if an area is below its floor or has no code.

FILENAME == ARGV[1] {
  if (NF >= 2 && $1 !~ /#/) { areas[++count] = $1; floors[$1] = $2 + 0 }
  next
}

{
  area = ""
  for (path in floors) {
    is_inside = index($1, path "/") == 1 || $1 == path ".rs"
    if (is_inside && length(path) > length(area)) area = path
  }
  branches[area] += $6; taken[area] += $6 - $7
  all_branches += $6; all_taken += $6 - $7
}

END {
  for (i = 1; i <= count; i++) {
    area = areas[i]
    share = branches[area] ? taken[area] * 100 / branches[area] : 0
    is_low = !branches[area] || share < floors[area]
    failures += is_low
    printf "%-8s %-26s %5.1f%% of %4d branches, floor %d%%\n", is_low ? "too low:" : "ok", area, share, branches[area], floors[area]
  }
  printf "seeds %s took %d of %d branches (%.1f%%)\n", seeds, all_taken, all_branches, all_taken * 100 / all_branches
  exit failures > 0
}
