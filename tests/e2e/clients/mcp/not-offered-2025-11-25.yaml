# The features of MCP 2025-11-25 that the gateway does not offer, as scenarios or checks of the conformance suite.
# The suite fails if anything else fails, or if one of these passes.
server:
  # Resources
  - resources-list
  - resources-read-text
  - resources-read-binary
  - resources-templates-read
  # Prompts, and completion of their arguments
  - prompts-list
  - prompts-get-simple
  - prompts-get-with-args
  - prompts-get-embedded-resource
  - prompts-get-with-image
  - completion-complete
  # Results other than JSON
  - tools-call-image
  - tools-call-audio
  - tools-call-embedded-resource
  - tools-call-mixed-content
  # Progress notifications
  - tools-call-with-progress
  # Hand-written tool schemas
  - json-schema-2020-12
  # Resource subscriptions
  - resources-subscribe
  - resources-unsubscribe
  # Logging
  - logging-set-level
  - tools-call-with-logging
  # Sampling and elicitation
  - tools-call-sampling
  - tools-call-elicitation
  - elicitation-sep1034-defaults
  - elicitation-sep1330-enums
