"""Rules, approval views and starter policies for repositories, with real `git` and `gh`."""
