<?xml version="1.0" encoding="ISO-8859-1"?>
<Container ImplLang="cpp">
  <Autoload><cdb:e string="baci"/></Autoload>
</Container>
