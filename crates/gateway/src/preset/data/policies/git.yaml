rules:
  # Agents may rewrite and delete their own branches.
  - {scope: "{upstream}/*/*/refs/heads/agent/**", when: [force, delete], approval: none}
  # Any other push that drops commits or a ref needs a person.
  - {scope: "{upstream}/**", when: [force, delete], approval: per_operation}
