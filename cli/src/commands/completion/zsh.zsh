#compdef PROGRAM
# Completion for PROGRAM in zsh. Load it with: source <(PROGRAM completion zsh)
_FUNCTION() {
  local -a lines values
  local line value program=${(Q)words[1]}
  # Without quotes and backslashes, as far as it has been typed. What has no file, as an alias, stands for the program.
  whence -p -- "$program" >/dev/null || program=PROGRAM
  lines=("${(@f)$(command "$program" __complete "${(@Q)words[2,CURRENT-1]}" "${(Q)PREFIX}" 2>/dev/null)}")
  local directive=${lines[-1]#:}
  compset -P '-*='
  for line in "${(@)lines[1,-2]}"; do
    # A backslash protects the colon before the description, and itself.
    value=${${${line%%$'\t'*}//\\/\\\\}//:/\\:}
    [[ $line == *$'\t'* ]] && value+=":${line#*$'\t'}"
    values+=("$value")
  done
  if (( ${#values} )) && [[ $directive == 6 ]]; then
    # A prefix is not the end of a key.
    _describe value values -S ''
  elif (( ${#values} )); then
    _describe value values
  elif [[ $directive == 0 ]]; then
    _files
  elif [[ $directive == 16 ]]; then
    _files -/
  fi
}
if [[ ${funcstack[1]} == _FUNCTION ]]; then _FUNCTION "$@"; else compdef _FUNCTION PROGRAM; fi
