<Container PingInterval="7.5"/>
