// Keeps unsaved edits.
