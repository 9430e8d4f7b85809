# Completion for PROGRAM in bash. Load it with: source <(PROGRAM completion bash)

# What the shell makes of a word on the command line, as far as it has been typed. In quote: the quote that is still open;
# in before: what precedes it.
_FUNCTION_unquote() {
  local word=$1 letter at
  text= quote= before=
  for ((at = 0; at < ${#word}; at++)); do
    letter=${word:at:1}
    case $quote$letter in
      \'\' | \"\") quote= ;;
      \' | \") quote=$letter before=$text ;;
      \\ | '"\') at=$((at + 1)) text+=${word:at:1} ;;
      *) text+=$letter ;;
    esac
  done
}

_FUNCTION() {
  local words=() count=0 rest=$COMP_LINE word trimmed
  # Bash splits words at = and : too. Those without a space between them belong together.
  for word in "${COMP_WORDS[@]:0:COMP_CWORD+1}"; do
    trimmed=${rest#"${rest%%[![:space:]]*}"}
    if [[ $count -gt 0 && $trimmed == "$rest" ]]; then
      words[count-1]+=$word
    else
      words[count]=$word count=$((count + 1))
    fi
    rest=${trimmed#"$word"}
  done
  local text quote before at
  for at in "${!words[@]}"; do
    _FUNCTION_unquote "${words[at]}"
    words[at]=$text
  done
  # An alias may have flags. What else has no file stands for the program.
  local program=("${words[0]}")
  [[ -n ${BASH_ALIASES[${words[0]}]-} ]] && read -ra program <<<"${BASH_ALIASES[${words[0]}]}"
  type -P "${program[0]}" >/dev/null || program=(PROGRAM)
  local current=${words[count-1]} lines=() line
  while IFS= read -r line; do lines+=("$line"); done < <(
    command "${program[0]}" __complete "${program[@]:1}" "${words[@]:1}" 2>/dev/null
  )
  [[ ${#lines[@]} -gt 0 ]] || return
  local directive=${lines[${#lines[@]}-1]#:}
  [[ $current == -*=* ]] && current=${current#*=} before=${before#*=}
  # Only what follows the open quote, or the last = or :, is replaced.
  local kept=$before
  [[ -z $quote && $current == *[:=]* ]] && kept=${current%"${current##*[:=]}"}
  COMPREPLY=()
  for line in "${lines[@]:0:${#lines[@]}-1}"; do
    line=${line%%$'\t'*}
    line=${line#"$kept"}
    case $quote in
      \")
        line=${line//\\/\\\\} line=${line//\"/\\\"} line=${line//\$/\\\$} line=${line//\`/\\\`}
        # Bash expands its history within double quotes, and would keep a backslash there.
        line=${line//!/\"\\!\"}
        ;;
      \') line=${line//\'/\'\\\'\'} ;;
      *) printf -v line %q "$line" ;;
    esac
    # Readline closes the quote only if the word does not already end with that character.
    [[ -n $quote && $line == *"$quote" ]] && line+=$quote
    COMPREPLY+=("$line")
  done
  # A prefix is not the end of a key.
  [[ $directive == 6 ]] && compopt -o nospace 2>/dev/null
  if [[ ${#COMPREPLY[@]} -eq 0 ]]; then
    case $directive in
      0) compopt -o default 2>/dev/null ;;
      16) compopt -o dirnames 2>/dev/null ;;
    esac
  fi
}
complete -F _FUNCTION PROGRAM
