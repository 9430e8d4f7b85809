# Completion for PROGRAM in PowerShell. Load it with: PROGRAM completion powershell | Out-String | Invoke-Expression
Register-ArgumentCompleter -Native -CommandName 'PROGRAM' -ScriptBlock {
    param($word, $ast, $position)
    $words = @($ast.CommandElements | Select-Object -Skip 1 | Where-Object { $_.Extent.EndOffset -lt $position } |
        ForEach-Object { $_.Extent.Text })
    # Older versions drop an empty argument unless it is quoted.
    $last = if ($word) { $word } elseif ($PSVersionTable.PSVersion -lt [version]'7.3') { '""' } else { '' }
    $lines = @(& $ast.CommandElements[0].Extent.Text __complete @words $last 2>$null)
    $flag = if ($word -match '^-[^=]*=') { $Matches[0] } else { '' }
    $lines | Select-Object -SkipLast 1 | ForEach-Object {
        $value, $about = $_ -split "`t", 2
        # PowerShell also takes the typographic quotation marks for quotes.
        $text = if ($value -match '[^\w./:=-]') { "'" + ($value -replace '[''\u2018-\u201b]', '$0$0') + "'" } else { $value }
        if (-not $about) { $about = $value }
        [System.Management.Automation.CompletionResult]::new("$flag$text", $value, 'ParameterValue', $about)
    }
}
