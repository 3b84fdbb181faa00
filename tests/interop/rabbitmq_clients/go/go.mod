module management

go 1.27

require github.com/michaelklishin/rabbit-hole/v3 v3.6.0
