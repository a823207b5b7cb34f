"""pytest plugins. They import nothing of the project, so a release's tests can load them too."""
