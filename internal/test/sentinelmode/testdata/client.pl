# Uses Redis or Redis::Fast in Sentinel mode: see the type library in libraries_test.go.
use strict;
use warnings;
use Module::Load;

my ($library, undef, @ports) = @ARGV;
load $library;
my @options = (
    sentinels              => [map {"127.0.0.1:$_"} @ports],
    service                => 'mymaster',
    reconnect              => 1,
    read_timeout           => 1,
    sentinels_cnx_timeout  => 1,
    sentinels_read_timeout => 1,
);
my $client;
STDOUT->autoflush;
while (my $key = <STDIN>) {
    chomp $key;
    my $reply = eval {
        $client //= $library->new(@options);
        $client->set($key, 1);
    };
    if (!defined $reply) {    # After a timeout, the library would keep its connection.
        $reply = $@ =~ s/\n/ /gr;
        undef $client;
    }
    print "$reply\n";
}
