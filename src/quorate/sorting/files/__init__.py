"""Where the files of a sort are: its inputs, its temporary files and its output."""
