# Values for an outbound proxy.
proxy:
  url: http://proxy.example.com:3128
  username: ringfence
  passwordSecret: proxy-login    # with the key password
  exclude: [internal.example.com, 10.0.0.0/8]
